//! The options of `quorate history` and `undo`.

use std::{ffi::OsString, path::PathBuf};

use clap::{Args, builder::FalseyValueParser};

use super::ClientArgs;
use crate::{database::Database, doubt::AcceptArgs};

#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// The archive of `quorate backup --follow`: a directory, or s3://BUCKET/PREFIX.
    pub(crate) dir: PathBuf,
    /// Print the versions of this key, instead of the times that can be restored.
    pub(crate) key: Option<OsString>,
    /// Print the versions of all keys with this prefix.
    #[arg(long, env = "QUORATE_HISTORY_PREFIX", value_name = "TEXT")]
    pub(crate) prefix: Option<OsString>,
    /// Print only the versions from this time on.
    #[arg(long, env = "QUORATE_HISTORY_FROM", value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) from: Option<String>,
    /// Print only the versions before this time.
    ///
    /// A time with milliseconds includes that millisecond.
    #[arg(long, env = "QUORATE_HISTORY_TO", value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) to: Option<String>,
    /// Check the contents of every file, even if the archive is large.
    #[arg(long, env = "QUORATE_HISTORY_VERIFY", value_parser = FalseyValueParser::new())]
    pub(crate) verify: bool,
    /// Decrypt with the private keys in this file of `age-keygen`. Can be repeated.
    #[arg(long, env = "QUORATE_HISTORY_IDENTITY", value_name = "FILE")]
    pub(crate) identity: Vec<PathBuf>,
    /// Print lines of JSON.
    ///
    /// A value has the fields of `quorate export`, and a delete has the field `deleted`. Both also have `time`, `unix_ms`
    /// and, if a transaction wrote them, `transaction`. Without a key, the output has the fields `restorable`, whose
    /// `from` and `to` are in Unix seconds, and `damaged`.
    #[arg(long, env = "QUORATE_HISTORY_JSON", value_parser = FalseyValueParser::new())]
    pub(crate) json: bool,
    /// Decode `\xNN`, `\t`, `\n`, `\r` and `\\` in the key or prefix, as `quorate list` prints them.
    #[arg(long, env = "QUORATE_HISTORY_ESCAPED", value_parser = FalseyValueParser::new())]
    pub(crate) escaped: bool,
    /// Use this Redis database, from 0 to 15.
    #[arg(long, env = "QUORATE_HISTORY_DB", value_name = "N")]
    pub(crate) db: Option<Database>,
}

#[derive(Debug, Args)]
pub(crate) struct UndoArgs {
    /// The archive of `quorate backup --follow`: a directory, or s3://BUCKET/PREFIX.
    pub(crate) dir: PathBuf,
    /// A time before the mistake, such as 14:05, '10m ago' or 2027-01-05T14:05:00Z.
    #[arg(long, env = "QUORATE_UNDO_FROM", value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) from: String,
    /// A time after the mistake, the time of its last write as `history` prints it, or latest.
    #[arg(long, env = "QUORATE_UNDO_TO", value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) to: String,
    /// Undo only the changes of keys with this prefix.
    #[arg(
        long,
        env = "QUORATE_UNDO_PREFIX",
        default_value = "",
        hide_default_value = true,
        value_name = "TEXT"
    )]
    pub(crate) prefix: OsString,
    /// Undo each key by itself. This can take back a part of a transaction.
    #[arg(long, env = "QUORATE_UNDO_KEY_BY_KEY", value_parser = FalseyValueParser::new())]
    pub(crate) key_by_key: bool,
    /// Restore deleted keys even if nothing proves that no client has deleted them again, as without a running follower.
    #[arg(long, env = "QUORATE_UNDO_RESTORE_UNCONFIRMED", value_parser = FalseyValueParser::new())]
    pub(crate) restore_unconfirmed: bool,
    /// List the keys and what would happen to them, without changing anything.
    #[arg(long, env = "QUORATE_UNDO_DRY_RUN", value_parser = FalseyValueParser::new())]
    pub(crate) dry_run: bool,
    /// Do not ask for confirmation on a terminal.
    #[arg(long, env = "QUORATE_UNDO_YES", value_parser = FalseyValueParser::new())]
    pub(crate) yes: bool,
    /// Print a line of JSON for each key, and one with the totals.
    ///
    /// The line of a key has the field `action` and, where they apply, `reason` and `group`. If the reason is
    /// `transaction`, the object `blocked_by` has the blocking `key` and its `reason`. The last line has `totals`.
    #[arg(long, env = "QUORATE_UNDO_JSON", value_parser = FalseyValueParser::new())]
    pub(crate) json: bool,
    /// Decode `\xNN`, `\t`, `\n`, `\r` and `\\` in the key or prefix, as `quorate list` prints them.
    #[arg(long, env = "QUORATE_UNDO_ESCAPED", value_parser = FalseyValueParser::new())]
    pub(crate) escaped: bool,
    /// Undo only the changes in this Redis database, from 0 to 15.
    #[arg(long, env = "QUORATE_UNDO_DB", value_name = "N")]
    pub(crate) db: Option<Database>,
    /// Decrypt with the private keys in this file of `age-keygen`. Can be repeated.
    #[arg(long, env = "QUORATE_UNDO_IDENTITY", value_name = "FILE")]
    pub(crate) identity: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) accept: AcceptArgs,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}
