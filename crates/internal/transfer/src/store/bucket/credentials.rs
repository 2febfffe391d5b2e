//! Gets credentials, and renews temporary ones before they expire.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant, SystemTime},
};

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use super::{
    client::wall_clock,
    http::{Http, permanent},
    now,
    profile::Profile,
    response::{Response, parse_time},
    xml,
};

/// An instance has new credentials at least this long before the old ones expire.
const RENEW_BEFORE: Duration = Duration::from_mins(5);
/// The pause after a failed renewal, while the old credentials are still in use.
const RENEW_RETRY: Duration = Duration::from_secs(10);
/// Off EC2, nothing responds at the address of the metadata service.
const METADATA_STALL: Duration = Duration::from_secs(1);
const STALL: Duration = Duration::from_secs(10);

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Credentials {
    pub(super) key: String,
    pub(super) secret: String,
    pub(super) token: Option<String>,
}

impl Credentials {
    pub(super) fn new(key: String, secret: String, token: Option<String>) -> Self {
        Self { key, secret, token: token.filter(|it| !it.is_empty()) }
    }
}

/// A source of credentials.
pub(super) enum Provider {
    Fixed(Credentials),
    Profile(Profile),
    /// `AssumeRoleWithWebIdentity`, as for a service account of Kubernetes.
    WebIdentity {
        url: String,
        token_file: PathBuf,
        role: String,
        session: String,
    },
    /// The agent of ECS or of EKS Pod Identity.
    Container {
        url: String,
        token: Option<String>,
        token_file: Option<PathBuf>,
    },
    /// The metadata service of EC2.
    Instance {
        url: String,
        needs_token: bool,
    },
}

pub(super) struct CredentialCache {
    provider: Provider,
    /// The latest credentials, and when to renew them.
    current: Mutex<Option<(Credentials, Option<Instant>)>>,
}

/// Credentials, and the time at which they expire.
type Issued = (Credentials, Option<SystemTime>);

impl CredentialCache {
    pub(super) const fn new(provider: Provider) -> Self {
        Self { provider, current: Mutex::new(None) }
    }

    /// If a renewal fails, this returns the old credentials. The store decides whether they are still valid.
    pub(super) fn get(&self, http: &Http) -> io::Result<Credentials> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let (credentials, renew_at) = match current.take() {
            Some((old, at)) if at.is_none_or(|at| now() < at) => (old, at),
            old => match (self.provider.fetch(http), old) {
                (Ok((new, expiry)), _) => (new, expiry.map(renewal_time)),
                (Err(_), Some((old, _))) => (old, Some(now() + RENEW_RETRY)),
                (Err(error), None) => return Err(error),
            },
        };
        *current = Some((credentials.clone(), renew_at));
        Ok(credentials)
    }

    /// Replaces credentials that the store has rejected. Returns whether there are other ones now.
    pub(super) fn replace(&self, rejected: &Credentials, http: &Http) -> io::Result<bool> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if current.as_ref().is_some_and(|(it, _)| it != rejected) {
            return Ok(true);
        }
        let (new, expiry) = self.provider.fetch(http)?;
        let is_new = new != *rejected;
        *current = Some((new, expiry.map(renewal_time)));
        Ok(is_new)
    }
}

fn renewal_time(expiry: SystemTime) -> Instant {
    match expiry.duration_since(wall_clock()) {
        Ok(left) => now() + left.saturating_sub(RENEW_BEFORE).max(left / 2),
        // Either the clock is wrong, or the source has no newer credentials.
        Err(_) => now() + RENEW_RETRY,
    }
}

impl Provider {
    fn fetch(&self, http: &Http) -> io::Result<Issued> {
        let (source, issued) = match self {
            Self::Fixed(credentials) => return Ok((credentials.clone(), None)),
            Self::Profile(profile) => return Ok((profile.credentials()?, None)),
            Self::WebIdentity { url, token_file, role, session } => {
                ("cannot assume the role", assume_role(http, url, token_file, role, session))
            }
            Self::Container { url, token, token_file } => (
                "cannot get the credentials of the container",
                of_container(&http.without_proxy(), url, token.clone(), token_file.as_deref()),
            ),
            Self::Instance { url, needs_token } => (
                "AWS_ACCESS_KEY_ID is not set, and the instance provides no credentials",
                of_instance(&http.without_proxy(), url, *needs_token),
            ),
        };
        issued.map_err(|error| io::Error::new(error.kind(), format!("{source}: {error}")))
    }
}

fn assume_role(
    http: &Http,
    url: &str,
    token_file: &Path,
    role: &str,
    session: &str,
) -> io::Result<Issued> {
    let token = read_token(token_file)?;
    let [role, session, token] =
        [role, session, &token].map(|it| utf8_percent_encode(it, NON_ALPHANUMERIC));
    let form = format!(
        "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn={role}&RoleSessionName={session}&WebIdentityToken={token}"
    );
    let headers = [("content-type", "application/x-www-form-urlencoded")];
    let response =
        checked(http.send(("POST", &format!("{url}/")), &headers, form.into(), STALL)?)?;
    let field = |name| Some(xml::text(&response.text(), name)?.trim().to_owned());
    let (key, secret) = field("AccessKeyId").zip(field("SecretAccessKey")).ok_or_else(malformed)?;
    Ok((
        Credentials::new(key, secret, field("SessionToken")),
        field("Expiration").and_then(|it| parse_time(&it)),
    ))
}

fn of_container(
    http: &Http,
    url: &str,
    token: Option<String>,
    token_file: Option<&Path>,
) -> io::Result<Issued> {
    let token = token_file.map(read_token).transpose()?.or(token);
    let headers: Vec<_> = token.iter().map(|it| ("authorization", &**it)).collect();
    from_json(&checked(http.send(("GET", url), &headers, Bytes::new(), STALL)?)?)
}

fn of_instance(http: &Http, url: &str, needs_token: bool) -> io::Result<Issued> {
    let send = |method, path: &str, headers: &[(&str, &str)]| {
        let url = format!("{url}/latest/{path}");
        checked(http.send((method, &url), headers, Bytes::new(), METADATA_STALL)?)
    };
    // The response with the token does not reach a container if the hop limit is 1. Version 1 needs no token.
    let token = match send("PUT", "api/token", &[("x-aws-ec2-metadata-token-ttl-seconds", "300")]) {
        Ok(response) => Ok(response.text().trim().to_owned()),
        Err(error) if needs_token => return Err(error),
        Err(error) => Err(error),
    };
    let headers: Vec<_> = token.iter().map(|it| ("x-aws-ec2-metadata-token", &**it)).collect();
    let path = "meta-data/iam/security-credentials/";
    let roles = match (send("GET", path, &headers), &token) {
        (Err(_), Err(first)) => return Err(io::Error::new(first.kind(), first.to_string())),
        (roles, _) => roles?,
    };
    let role = roles.text().lines().next().ok_or_else(malformed)?.trim().to_owned();
    from_json(&send("GET", &format!("{path}{role}"), &headers)?)
}

fn from_json(response: &Response) -> io::Result<Issued> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Fields {
        access_key_id: String,
        secret_access_key: String,
        token: Option<String>,
        expiration: Option<String>,
    }
    // The parser's message could quote a secret.
    let Fields { access_key_id, secret_access_key, token, expiration } =
        serde_json::from_slice(&response.body).map_err(|_| malformed())?;
    Ok((
        Credentials::new(access_key_id, secret_access_key, token),
        expiration.and_then(|it| parse_time(&it)),
    ))
}

/// Kubernetes replaces the file before its token expires, so it is read each time.
fn read_token(path: &Path) -> io::Result<String> {
    match fs::read_to_string(path) {
        Ok(token) => Ok(token.trim().to_owned()),
        Err(error) => Err(permanent(format!("cannot read {}: {error}", path.display()))),
    }
}

fn checked(response: Response) -> io::Result<Response> {
    // STS also calls a token invalid if it could not fetch the key that verifies it.
    let is_busy = ["Throttling", "IDPCommunicationError", "InvalidIdentityToken"]
        .contains(&&*response.code());
    match response.status {
        200 => Ok(response),
        status if is_busy || status == 429 || status >= 500 => {
            Err(io::Error::new(ErrorKind::TimedOut, response.describe()))
        }
        _ => Err(permanent(response.describe())),
    }
}

fn malformed() -> io::Error {
    permanent("the response has no credentials")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_transient_errors_of_a_provider_are_retried() {
        for (status, code, kind) in [
            (200, "", None),
            (400, "Throttling", Some(ErrorKind::TimedOut)),
            (400, "IDPCommunicationError", Some(ErrorKind::TimedOut)),
            (400, "InvalidIdentityToken", Some(ErrorKind::TimedOut)),
            (429, "", Some(ErrorKind::TimedOut)),
            (503, "", Some(ErrorKind::TimedOut)),
            (400, "ExpiredTokenException", Some(ErrorKind::PermissionDenied)),
            (403, "AccessDenied", Some(ErrorKind::PermissionDenied)),
        ] {
            let body = format!("<Error><Code>{code}</Code></Error>").into();
            let error = checked(Response { status, body, ..Response::default() }).err();
            assert_eq!(error.map(|it| it.kind()), kind, "{status} {code}");
        }
    }
}
