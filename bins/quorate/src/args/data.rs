//! The options of the commands that read and write keys.

use std::{ffi::OsString, time::Duration};

use clap::Args;
use quorate_client::{Consistency, Replicas};
use quorate_record::Version;
use quorate_server::config::parse_duration;

use super::ClientArgs;

#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    /// The key: any 1 to 1024 bytes.
    pub(crate) key: OsString,
    /// The value. If it is omitted or -, it is read from stdin.
    #[arg(allow_hyphen_values = true)]
    pub(crate) value: Option<OsString>,
    /// Write only if the key has no value. Otherwise print the current version and exit with 1.
    #[arg(long, env = "QUORATE_IF_ABSENT", value_parser = clap::builder::FalseyValueParser::new(), conflicts_with_all = ["if_match", "wait_owners"])]
    pub(crate) if_absent: bool,
    /// Write only if the current value has this version, as printed by -v. Otherwise exit with 1.
    #[arg(long, env = "QUORATE_IF_MATCH", value_name = "VERSION", conflicts_with = "wait_owners")]
    pub(crate) if_match: Option<Version>,
    /// Expire the value after this duration, such as 60s.
    #[arg(long, env = "QUORATE_TTL", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) ttl: Option<Duration>,
    /// The value's media type, such as text/plain. Readers receive it as Content-Type.
    #[arg(long = "type", env = "QUORATE_TYPE", value_name = "TYPE")]
    pub(crate) media_type: Option<String>,
    /// Wait until all owners of the key have this value or a newer one. On timeout, list the missing owners and exit
    /// with 1, although the value is stored.
    #[arg(long, env = "QUORATE_WAIT_OWNERS", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) wait_owners: bool,
    /// The request deadline, such as 10s. Default: 2s.
    #[arg(long, env = "QUORATE_TIMEOUT", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) timeout: Option<Duration>,
    /// Print the value's version and the quorum receipt to stderr.
    #[arg(short, long, env = "QUORATE_VERBOSE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) verbose: bool,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// The key.
    #[arg(required_unless_present = "prefix")]
    pub(crate) key: Option<OsString>,
    /// Delete all keys with this prefix, after counting them and asking for confirmation.
    #[arg(long, env = "QUORATE_PREFIX", value_name = "TEXT", conflicts_with_all = ["key", "if_match"])]
    pub(crate) prefix: Option<OsString>,
    /// Do not ask for confirmation with --prefix.
    #[arg(long, env = "QUORATE_YES", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) yes: bool,
    /// Print the value's version and the quorum receipt to stderr.
    #[arg(short, long, env = "QUORATE_VERBOSE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) verbose: bool,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// Delete only if the current value has this version, as printed by -v. Otherwise exit with 1.
    #[arg(long, env = "QUORATE_IF_MATCH", value_name = "VERSION")]
    pub(crate) if_match: Option<Version>,
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// List only keys with this prefix. Default: all keys.
    pub(crate) prefix: Option<OsString>,
    /// Add a tab and the version after each key.
    #[arg(long, env = "QUORATE_VERSIONS", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) versions: bool,
    /// End each entry with a zero byte instead of a newline, for keys that contain newlines.
    #[arg(short = '0', long, env = "QUORATE_NULL", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) null: bool,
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
    /// With --wait, wait until the value's version differs from this one, as printed by -v.
    #[arg(long, env = "QUORATE_IF_NONE_MATCH", value_name = "VERSION", requires = "wait")]
    pub(crate) if_none_match: Option<Version>,
    /// Print the value's version and the quorum receipt to stderr.
    #[arg(short, long, env = "QUORATE_VERBOSE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) verbose: bool,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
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

pub(super) fn consistency(text: &str) -> Result<Consistency, String> {
    let levels = [Consistency::Eventual, Consistency::Quorum, Consistency::Atomic];
    let level = levels.into_iter().find(|level| level.to_string() == text);
    level.ok_or_else(|| "expected eventual, quorum or atomic".to_owned())
}
