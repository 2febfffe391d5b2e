//! The URL of a Redis server. People paste passwords into it without encoding them, so errors never quote any part.

use std::{fmt, path::PathBuf};

use percent_encoding::percent_decode_str;
use twox_hash::XxHash3_64;

/// The environment variable for the password of the other server.
pub const PASSWORD_VARIABLE: &str = "QUORATE_REDIS_PASSWORD";
const DEFAULT_PORT: u16 = 6379;

/// Where a server is, and how to log in.
#[derive(Clone, PartialEq, Eq)]
pub struct RedisUrl {
    pub(super) address: Address,
    pub(super) user: Option<Vec<u8>>,
    pub(super) password: Option<Vec<u8>>,
    database: Option<u32>,
    /// The certificates to trust instead of those of the system.
    pub(super) ca_file: Option<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Address {
    Tcp { host: String, port: u16, has_tls: bool },
    Unix(PathBuf),
}

/// Why a URL cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// The given part is wrong.
    #[error(
        "the Redis URL {0}; write redis://USER:PASSWORD@HOST:PORT/DB with a percent-encoded password, or set \
         {PASSWORD_VARIABLE}"
    )]
    Malformed(&'static str),
    /// It names a database that the cluster lacks.
    #[error(
        "Quorate has the databases 0 to 15; choose the one for database {0} of Redis with --db"
    )]
    Database(u32),
}

impl RedisUrl {
    /// Whether `text` starts like the URL of a Redis server.
    #[must_use]
    pub fn has_scheme(text: &str) -> bool {
        text.split_once("://").is_some_and(|(scheme, _)| {
            let schemes =
                ["redis", "rediss", "redis+unix", "valkey", "valkeys", "valkey+unix", "unix"];
            schemes.iter().any(|it| it.eq_ignore_ascii_case(scheme))
        })
    }

    /// Parses a URL. `password` applies if it has none.
    ///
    /// # Errors
    /// [`UrlError::Malformed`] if a part is invalid, or would have no effect.
    pub fn parse(text: &str, password: Option<&[u8]>) -> Result<Self, UrlError> {
        let parts = text.trim_end().split_once("://").filter(|_| Self::has_scheme(text));
        let (scheme, rest) = parts.ok_or(UrlError::Malformed("has an unknown scheme"))?;
        let scheme = scheme.to_ascii_lowercase();
        let is_unix = scheme.ends_with("unix");
        // A password may contain any character, so it ends at the last `@`.
        let (login, rest) = match rest.rsplit_once('@') {
            Some(_) if is_unix && rest.starts_with('/') => ("", rest),
            parts => parts.unwrap_or(("", rest)),
        };
        if ["?", "&"].iter().any(|start| login.contains(&format!("{start}pass")))
            && login.contains('=')
        {
            return Err(UrlError::Malformed("has an @ in a parameter"));
        }
        if rest.contains('#') {
            return Err(UrlError::Malformed("has a # that starts an unsupported fragment"));
        }
        let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (address, path) = match location.split_once('/').unwrap_or((location, "")) {
            ("", path) if is_unix && !path.is_empty() => (
                Address::Unix(percent_decode_str(location).decode_utf8_lossy().as_ref().into()),
                "",
            ),
            _ if is_unix => return Err(UrlError::Malformed("needs the absolute path of a socket")),
            (authority, path) => {
                (tcp_address(authority, matches!(&*scheme, "rediss" | "valkeys"))?, path)
            }
        };
        let (user, own) = login.split_once(':').unwrap_or((login, ""));
        let mut url = Self {
            address,
            user: decoded(user),
            password: decoded(own),
            database: None,
            ca_file: None,
        };
        url.set_database(path.trim_end_matches('/'))?;
        query.split('&').filter(|it| !it.is_empty()).try_for_each(|it| url.set_parameter(it))?;
        url.password = url.password.or_else(|| password.map(<[u8]>::to_vec));
        if url.password.is_none() && !login.is_empty() && !login.contains(':') {
            // This is how `redis-cli` reads `redis://PASSWORD@HOST`.
            url.password = url.user.take();
        }
        Ok(url)
    }

    /// The database that the URL names.
    #[must_use]
    pub const fn database(&self) -> Option<u32> {
        self.database
    }

    /// Identifies a database of the server. It uses the address, which outlasts restarts and failovers, and is never 0.
    pub(in crate::redis) fn source_id(&self, database: u32) -> u64 {
        let address = match &self.address {
            Address::Tcp { host, port, .. } if host == "localhost" => format!("127.0.0.1:{port}"),
            Address::Tcp { host, port, .. } => format!("{host}:{port}"),
            Address::Unix(path) => path.display().to_string(),
        };
        XxHash3_64::oneshot_with_seed(database.into(), address.as_bytes()).max(1)
    }

    fn set_parameter(&mut self, parameter: &str) -> Result<(), UrlError> {
        let (field, value) = match parameter.split_once('=') {
            Some(("db", value)) => return self.set_database(value),
            Some(("user" | "username", value)) => (&mut self.user, value),
            Some(("pass" | "password", value)) => (&mut self.password, value),
            Some(("ssl_ca_certs", value))
                if matches!(self.address, Address::Tcp { has_tls: true, .. }) =>
            {
                self.ca_file = Some(percent_decode_str(value).decode_utf8_lossy().as_ref().into());
                return Ok(());
            }
            // Certificates are always verified.
            Some(("ssl_cert_reqs", "required" | "CERT_REQUIRED")) => return Ok(()),
            // The copy is the same in both versions of the protocol.
            Some(("protocol", "2" | "3" | "resp2" | "resp3")) => return Ok(()),
            _ => return Err(UrlError::Malformed("has a parameter other than db, user and pass")),
        };
        match std::mem::replace(field, decoded(value)) {
            Some(_) => Err(UrlError::Malformed("has two users or two passwords")),
            None => Ok(()),
        }
    }

    fn set_database(&mut self, text: &str) -> Result<(), UrlError> {
        if text.is_empty() {
            return Ok(());
        }
        let number =
            text.parse().map_err(|_| UrlError::Malformed("has a database that is not a number"))?;
        match self.database.replace(number) {
            Some(other) if other != number => Err(UrlError::Malformed("names two databases")),
            _ => Ok(()),
        }
    }
}

impl fmt::Debug for RedisUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisUrl").field("address", &self.address).finish_non_exhaustive()
    }
}

fn tcp_address(authority: &str, has_tls: bool) -> Result<Address, UrlError> {
    let (host, port) = match authority.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, rest)) => (host, rest.strip_prefix(':').unwrap_or(rest)),
        None => authority.split_once(':').unwrap_or((authority, "")),
    };
    if host.is_empty() {
        return Err(UrlError::Malformed("has no host"));
    }
    let port = if port.is_empty() { Ok(DEFAULT_PORT) } else { port.parse() };
    let port =
        port.map_err(|_| UrlError::Malformed("has a port that is not a number up to 65535"))?;
    Ok(Address::Tcp { host: host.to_ascii_lowercase(), port, has_tls })
}

fn decoded(text: &str) -> Option<Vec<u8>> {
    (!text.is_empty()).then(|| percent_decode_str(text).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_may_have_any_character() {
        for password in ["Zm9v/YmFy+Q==", "open#sesame", "why?not", "a@b:c", "100%"] {
            let url = RedisUrl::parse(&format!("REDISS://me:{password}@[::1]:7/3"), Some(b"other"))
                .unwrap();
            assert_eq!(url.address, Address::Tcp { host: "::1".into(), port: 7, has_tls: true });
            assert_eq!(
                (url.user, url.password, url.database),
                (Some("me".into()), Some(password.into()), Some(3))
            );
        }
    }

    #[test]
    fn a_login_without_a_colon_is_the_password_unless_there_is_another() {
        let login = |password| {
            RedisUrl::parse("redis://a%2Fb@host", password).map(|it| (it.user, it.password))
        };
        assert_eq!(login(None), Ok((None, Some("a/b".into()))));
        assert_eq!(login(Some(b"c")), Ok((Some("a/b".into()), Some("c".into()))));
    }

    #[test]
    fn only_a_url_with_tls_can_name_its_ca() {
        let parse = |scheme| RedisUrl::parse(&format!("{scheme}://a:1?ssl_ca_certs=%2Fca"), None);
        assert_eq!(parse("rediss").unwrap().ca_file, Some("/ca".into()));
        assert!(parse("redis").is_err());
    }

    #[test]
    fn a_url_cannot_turn_off_the_verification_of_certificates() {
        let parse = |value| RedisUrl::parse(&format!("rediss://a:1?ssl_cert_reqs={value}"), None);
        assert!(parse("required").is_ok() && parse("none").is_err());
    }

    #[test]
    fn a_socket_takes_its_settings_from_the_query() {
        let url = RedisUrl::parse("redis+unix:///run/r.sock?db=2&pass=a@b", None).unwrap();
        assert_eq!(url.address, Address::Unix("/run/r.sock".into()));
        assert_eq!((url.password, url.database), (Some("a@b".into()), Some(2)));
    }

    #[test]
    fn no_part_is_ignored_and_no_error_quotes_one() {
        for rest in [
            ":secret",
            "me:secret",
            ":secret@",
            "host/secret",
            "host/1/2",
            "host/1?db=2",
            "host?secret=1",
            "host#secret",
            "host?password=a@secret",
            ":a@host?pass=secret",
        ] {
            let error = RedisUrl::parse(&format!("redis://{rest}"), None).unwrap_err();
            assert!(!error.to_string().contains("secret"), "{error}");
        }
    }
}
