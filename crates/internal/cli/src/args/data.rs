//! The options of the commands that read and write keys.

use std::{ffi::OsString, time::Duration};

use clap::Args;
use quorate_client::{CausalContext, Consistency, Match, Position, Quorums, Replicas};
use quorate_record::Version;
use quorate_server::config::parse_duration;

use super::{ClientArgs, RetryArgs};
use crate::database::Database;

#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    /// The key: any 1 to 1024 bytes.
    pub(crate) key: OsString,
    /// The value. If it is omitted or -, it is read from stdin.
    ///
    /// Put -v before the key or after the value, because `quorate put KEY -v` stores the text -v.
    #[arg(allow_hyphen_values = true)]
    pub(crate) value: Option<OsString>,
    /// Write only if the key has no value. Otherwise print the current version and exit with 1.
    #[arg(long, env = "QUORATE_IF_ABSENT", value_parser = clap::builder::FalseyValueParser::new(), conflicts_with_all = ["if_match", "wait_owners"])]
    pub(crate) if_absent: bool,
    /// Write only if the current value has this version or ETag, with or without quotes, or with `absent` if there is none.
    /// Otherwise exit with 1.
    #[arg(long, env = "QUORATE_IF_MATCH", value_parser = matching, value_name = "VERSION", conflicts_with = "wait_owners")]
    pub(crate) if_match: Option<Match>,
    /// Replace only the values that this context from `get --siblings` has seen, and keep all others as siblings.
    ///
    /// The context `none` has seen nothing.
    #[arg(long, env = "QUORATE_PUT_CONTEXT", value_parser = context, allow_hyphen_values = true, conflicts_with_all = ["if_absent", "if_match", "ttl"])]
    pub(crate) context: Option<CausalContext>,
    /// Expire the value after this duration, such as 60s.
    #[arg(long, env = "QUORATE_TTL", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) ttl: Option<Duration>,
    /// The value's media type, such as text/plain.
    ///
    /// Readers receive it as Content-Type.
    #[arg(long = "type", env = "QUORATE_TYPE", value_name = "TYPE")]
    pub(crate) media_type: Option<String>,
    /// Wait until all owners of the key have this value or a newer one.
    ///
    /// On timeout, list the missing owners and exit with 1, although the value is stored.
    #[arg(long, env = "QUORATE_WAIT_OWNERS", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) wait_owners: bool,
    /// The consistency level: eventual, local, plain, quorum or atomic. Default: the cluster's setting.
    #[arg(long, env = "QUORATE_PUT_CONSISTENCY", value_parser = consistency, value_name = "LEVEL")]
    pub(crate) consistency: Option<Quorums>,
    /// The read quorum: a number of replicas, one, quorum or all.
    #[arg(long, env = "QUORATE_PUT_R", value_parser = replicas, value_name = "COUNT")]
    pub(crate) r: Option<Replicas>,
    /// The write quorum: a number of replicas, one, quorum or all.
    #[arg(long, env = "QUORATE_PUT_W", value_parser = replicas, value_name = "COUNT")]
    pub(crate) w: Option<Replicas>,
    /// The request deadline, such as 10s. Default: 2s.
    #[arg(long, env = "QUORATE_TIMEOUT", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) timeout: Option<Duration>,
    /// Print the version and the quorum receipt to stderr.
    #[arg(short, long, env = "QUORATE_VERBOSE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) verbose: bool,
    /// Decode `\xNN`, `\t`, `\n`, `\r` and `\\` in the key or prefix, as `quorate list` prints them.
    #[arg(long, env = "QUORATE_PUT_ESCAPED", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) escaped: bool,
    /// Use this Redis database, from 0 to 15.
    #[arg(long, env = "QUORATE_PUT_DB", value_name = "N")]
    pub(crate) db: Option<Database>,
    #[command(flatten)]
    pub(crate) retries: RetryArgs,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// The key.
    #[arg(required_unless_present = "prefix")]
    pub(crate) key: Option<OsString>,
    /// Delete all keys with this prefix, after counting them and asking for confirmation.
    ///
    /// Nothing is deleted if too few nodes respond for a complete list. The command prefers a ready node, except with
    /// --consistency local.
    #[arg(long, env = "QUORATE_DELETE_PREFIX", value_name = "TEXT", conflicts_with_all = ["key", "if_match", "idempotency_key"])]
    pub(crate) prefix: Option<OsString>,
    /// Do not ask for confirmation with --prefix.
    #[arg(long, env = "QUORATE_YES", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) accept: crate::doubt::AcceptArgs,
    /// The consistency level: eventual, local, plain, quorum or atomic. Default: the cluster's setting.
    #[arg(long, env = "QUORATE_DELETE_CONSISTENCY", value_parser = consistency, value_name = "LEVEL")]
    pub(crate) consistency: Option<Quorums>,
    /// The read quorum: a number of replicas, one, quorum or all.
    #[arg(long, env = "QUORATE_DELETE_R", value_parser = replicas, value_name = "COUNT")]
    pub(crate) r: Option<Replicas>,
    /// The write quorum: a number of replicas, one, quorum or all.
    #[arg(long, env = "QUORATE_DELETE_W", value_parser = replicas, value_name = "COUNT")]
    pub(crate) w: Option<Replicas>,
    /// Print the version and the quorum receipt to stderr.
    #[arg(short, long, env = "QUORATE_VERBOSE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) verbose: bool,
    /// Decode `\xNN`, `\t`, `\n`, `\r` and `\\` in the key or prefix, as `quorate list` prints them.
    #[arg(long, env = "QUORATE_DELETE_ESCAPED", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) escaped: bool,
    /// Use this Redis database, from 0 to 15.
    #[arg(long, env = "QUORATE_DELETE_DB", value_name = "N")]
    pub(crate) db: Option<Database>,
    #[command(flatten)]
    pub(crate) retries: RetryArgs,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// Delete only if the current value has this version or ETag, with or without quotes. Otherwise exit with 1.
    #[arg(long, env = "QUORATE_IF_MATCH", value_parser = strong_etag, value_name = "VERSION")]
    pub(crate) if_match: Option<Version>,
    /// Delete only the values that this context from `get --siblings` has seen.
    #[arg(long, env = "QUORATE_DELETE_CONTEXT", value_parser = context, allow_hyphen_values = true, conflicts_with_all = ["if_match", "prefix"])]
    pub(crate) context: Option<CausalContext>,
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// List only keys with this prefix. Default: all keys.
    pub(crate) prefix: Option<OsString>,
    /// Add a tab and the version after each key.
    #[arg(long, env = "QUORATE_VERSIONS", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) versions: bool,
    /// Add a tab and the value at the end of each line.
    ///
    /// Backslashes, control characters and invalid UTF-8 in keys and values are escaped, unless -0 is given and stdout
    /// is not a terminal. Values are read after the keys are listed, so the output has the value and version at the
    /// time of that read, and omits keys that were deleted in between. A Redis collection above 1 MiB is listed without
    /// its value, and with a warning.
    #[arg(long, env = "QUORATE_LIST_VALUES", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) values: bool,
    /// End each entry with a zero byte instead of a newline, for keys that contain newlines.
    #[arg(short = '0', long, env = "QUORATE_NULL", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) null: bool,
    /// Decode `\xNN`, `\t`, `\n`, `\r` and `\\` in the key or prefix, as `quorate list` prints them.
    #[arg(long, env = "QUORATE_LIST_ESCAPED", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) escaped: bool,
    /// Use this Redis database, from 0 to 15.
    #[arg(long, env = "QUORATE_LIST_DB", value_name = "N")]
    pub(crate) db: Option<Database>,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// Watch only keys with this prefix. Default: all keys.
    pub(crate) prefix: Option<OsString>,
    /// First print the existing keys as puts.
    ///
    /// If the watch later loses its position, the command lists the keys again and prints the differences. Deletes that
    /// it finds in this way have - as their version.
    #[arg(long, env = "QUORATE_WATCH_LIST", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) list: bool,
    /// Resume from a position that an earlier watch of the same prefix has printed.
    ///
    /// The command exits with 1 if the position is too old. This cannot be combined with --list.
    #[arg(long, env = "QUORATE_WATCH_AFTER", value_name = "POSITION", allow_hyphen_values = true)]
    pub(crate) after: Option<Position>,
    /// Print each change as one line of JSON, with its version, expiry time and position.
    ///
    /// The fields are `key` or `key_base64`, `version`, `deleted`, `expires_ms` and `position`. The existing keys that
    /// --list prints lack the last two. --versions and -0 have no effect.
    #[arg(long, env = "QUORATE_WATCH_JSON", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) json: bool,
    /// Add a tab and the version after each key.
    #[arg(long, env = "QUORATE_VERSIONS", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) versions: bool,
    /// End each entry with a zero byte instead of a newline, for keys that contain newlines.
    #[arg(short = '0', long, env = "QUORATE_NULL", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) null: bool,
    /// Decode `\xNN`, `\t`, `\n`, `\r` and `\\` in the key or prefix, as `quorate list` prints them.
    #[arg(long, env = "QUORATE_WATCH_ESCAPED", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) escaped: bool,
    /// Use this Redis database, from 0 to 15.
    #[arg(long, env = "QUORATE_WATCH_DB", value_name = "N")]
    pub(crate) db: Option<Database>,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(crate) struct KeyArgs {
    /// The key.
    pub(crate) key: OsString,
    /// Wait until the key has a value, for up to one minute or the given duration, as in --wait=10s.
    #[arg(long, env = "QUORATE_WAIT", value_parser = parse_duration, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = "60s")]
    pub(crate) wait: Option<Duration>,
    /// With --wait, wait until the value's version differs from this version or ETag.
    #[arg(long, env = "QUORATE_IF_NONE_MATCH", value_parser = etag, value_name = "VERSION", requires = "wait")]
    pub(crate) if_none_match: Option<Version>,
    /// Print the key, value, version, expiry time and content type as one line of JSON, in the format of `quorate
    /// export`.
    #[arg(long, env = "QUORATE_GET_JSON", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) json: bool,
    /// Print all values of the key, and the context for `put --context`, as one line of JSON.
    ///
    /// A key without a value is not an error. The line has a `context` and a `siblings` array, newest first. Without
    /// this option, `get` prints the newest value, and a note on stderr.
    #[arg(long, env = "QUORATE_GET_SIBLINGS", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) siblings: bool,
    /// The consistency level: eventual, local, plain, quorum or atomic. Default: the cluster's setting.
    #[arg(long, env = "QUORATE_GET_CONSISTENCY", value_parser = consistency, value_name = "LEVEL")]
    pub(crate) consistency: Option<Quorums>,
    /// The read quorum: a number of replicas, one, quorum or all.
    #[arg(long, env = "QUORATE_GET_R", value_parser = replicas, value_name = "COUNT")]
    pub(crate) r: Option<Replicas>,
    /// The write quorum: a number of replicas, one, quorum or all.
    #[arg(long, env = "QUORATE_GET_W", value_parser = replicas, value_name = "COUNT")]
    pub(crate) w: Option<Replicas>,
    /// Print the version and the quorum receipt to stderr.
    #[arg(short, long, env = "QUORATE_VERBOSE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) verbose: bool,
    /// Decode `\xNN`, `\t`, `\n`, `\r` and `\\` in the key or prefix, as `quorate list` prints them.
    #[arg(long, env = "QUORATE_GET_ESCAPED", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) escaped: bool,
    /// Use this Redis database, from 0 to 15.
    #[arg(long, env = "QUORATE_GET_DB", value_name = "N")]
    pub(crate) db: Option<Database>,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Parses a version, or an `ETag` with its quotes. Accepts the weak form that compressing proxies produce.
fn etag(text: &str) -> Result<Version, String> {
    // A header that was cut out of a response often ends with a carriage return.
    let text = text.trim();
    let quoted = text.strip_prefix("W/").unwrap_or(text);
    let version = quoted.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text);
    version.parse::<Version>().map_err(|error| error.to_string())
}

/// Parses a version or an `ETag` that is not weak, as `If-Match` requires (RFC 9110 §13.1.1).
pub(super) fn strong_etag(text: &str) -> Result<Version, String> {
    if text.trim().starts_with("W/") {
        return Err("a weak ETag never matches; use the Quorate-Version header instead".to_owned());
    }
    etag(text)
}

/// Parses the field `match` of a get's result, or an `ETag`.
pub(super) fn matching(text: &str) -> Result<Match, String> {
    match text.trim().trim_matches('"') {
        "absent" => Ok(Match::Absent),
        _ => strong_etag(text).map(Match::Version),
    }
}

/// Parses a context. One that was cut out of a response header often ends with a carriage return.
fn context(text: &str) -> Result<CausalContext, String> {
    text.trim().parse::<CausalContext>().map_err(|error| error.to_string())
}

pub(super) fn replicas(text: &str) -> Result<Replicas, String> {
    match text {
        "one" => Ok(Replicas::One),
        "quorum" => Ok(Replicas::Quorum),
        "all" => Ok(Replicas::All),
        number => number
            .parse()
            .map(Replicas::Count)
            .map_err(|_| "expected a number of replicas, one, quorum or all".to_owned()),
    }
}

/// Parses a consistency level into the client's settings for it.
pub(super) fn consistency(text: &str) -> Result<Quorums, String> {
    let levels = [Consistency::Eventual, Consistency::Quorum, Consistency::Atomic];
    let mut quorums = Quorums::default();
    quorums.consistency = levels.into_iter().find(|level| level.to_string() == text);
    quorums.local = text == "local";
    quorums.plain = text == "plain";
    (quorums != Quorums::default())
        .then_some(quorums)
        .ok_or_else(|| "expected eventual, quorum or atomic, or local or plain".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION: &str = "0191f3c2a4b70003-n1.5f0c21aa";

    #[test]
    fn an_etag_may_have_quotes_if_they_are_balanced() {
        for good in ["V", "\"V\"", " \"V\"\r\n"] {
            assert_eq!(strong_etag(&good.replace('V', VERSION)).unwrap().to_string(), VERSION);
        }
        for bad in ["\"V", "V\"", "\"\"V\"\"", "\"", "\"\"", "*", "W/V"] {
            assert!(etag(&bad.replace('V', VERSION)).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_weak_etag_is_not_enough_for_a_write() {
        let weak = format!("W/\"{VERSION}\"");
        assert_eq!(etag(&weak).unwrap().to_string(), VERSION);
        assert!(strong_etag(&weak).unwrap_err().contains("weak"));
    }
}
