//! The options of `add` and `expire`.

use std::{ffi::OsString, time::Duration};

use clap::Args;
use quorate_client::Expires;
use quorate_record::Version;
use quorate_server::config::parse_duration;

use super::{ClientArgs, RetryArgs, data::strong_etag};
use crate::database::Database;

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// The key of the counter.
    pub(crate) key: OsString,
    /// The number to add: a signed 64-bit integer.
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    pub(crate) number: i64,
    /// Change nothing, and exit with 1, if the sum would be below this.
    #[arg(long, env = "QUORATE_ADD_MIN", allow_negative_numbers = true, value_name = "N")]
    pub(crate) min: Option<i64>,
    /// Change nothing, and exit with 1, if the sum would be above this.
    #[arg(long, env = "QUORATE_ADD_MAX", allow_negative_numbers = true, value_name = "N")]
    pub(crate) max: Option<i64>,
    /// Change nothing, and exit with 1, if the key has no value.
    #[arg(long, env = "QUORATE_ADD_IF_PRESENT", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) if_present: bool,
    /// If this command creates the key, expire it after this duration, such as 60s.
    #[arg(long, env = "QUORATE_ADD_TTL", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) ttl: Option<Duration>,
    /// The request deadline, such as 10s. Default: 2s.
    #[arg(long, env = "QUORATE_ADD_TIMEOUT", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) timeout: Option<Duration>,
    /// Print the version and the quorum receipt to stderr.
    #[arg(short, long, env = "QUORATE_VERBOSE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) verbose: bool,
    /// Decode `\xNN`, `\t`, `\n`, `\r` and `\\` in the key or prefix, as `quorate list` prints them.
    #[arg(long, env = "QUORATE_ADD_ESCAPED", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) escaped: bool,
    /// Use this Redis database, from 0 to 15.
    #[arg(long, env = "QUORATE_ADD_DB", value_name = "N")]
    pub(crate) db: Option<Database>,
    #[command(flatten)]
    pub(crate) retries: RetryArgs,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ExpireArgs {
    /// The key.
    pub(crate) key: OsString,
    /// A duration from now such as 60s, @ and a Unix time in milliseconds, or none to remove the expiry.
    #[arg(value_parser = expires)]
    pub(crate) when: Expires,
    /// Proceed only if the current value has this version or ETag, with or without quotes. Otherwise exit with 1.
    #[arg(long, env = "QUORATE_EXPIRE_IF_MATCH", value_parser = strong_etag, value_name = "VERSION")]
    pub(crate) if_match: Option<Version>,
    /// The request deadline, such as 10s. Default: 2s.
    #[arg(long, env = "QUORATE_EXPIRE_TIMEOUT", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) timeout: Option<Duration>,
    /// Print the version and the quorum receipt to stderr.
    #[arg(short, long, env = "QUORATE_VERBOSE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) verbose: bool,
    /// Decode `\xNN`, `\t`, `\n`, `\r` and `\\` in the key or prefix, as `quorate list` prints them.
    #[arg(long, env = "QUORATE_EXPIRE_ESCAPED", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) escaped: bool,
    /// Use this Redis database, from 0 to 15.
    #[arg(long, env = "QUORATE_EXPIRE_DB", value_name = "N")]
    pub(crate) db: Option<Database>,
    #[command(flatten)]
    pub(crate) retries: RetryArgs,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

pub(super) fn expires(text: &str) -> Result<Expires, &'static str> {
    let expires = match text.strip_prefix('@') {
        Some(unix_ms) => unix_ms.parse().ok().map(Expires::AtMs),
        None if text == "none" => Some(Expires::Never),
        None => parse_duration(text).ok().map(Expires::After),
    };
    expires.ok_or("expected a duration such as 60s, @ and a Unix time in milliseconds, or none")
}
