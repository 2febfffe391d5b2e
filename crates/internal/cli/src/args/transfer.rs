//! The options of `quorate backup`, `export` and `import`.

use std::{ffi::OsString, path::PathBuf};

use clap::Args;

use super::{ClientArgs, OperatorArgs, TokenArgs};
use crate::{database::Database, doubt::AcceptArgs};

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// The name of the backup, which is written to backups/NAME in the node's data directory. With --all, the file to
    /// write, or - for stdout. With --follow or --verify, the directory of the archive. These three also take s3://BUCKET/PREFIX.
    #[arg(
        required = false,
        required_unless_present = "unfollow",
        default_value_if("unfollow", "true", "-")
    )]
    pub(crate) name: PathBuf,
    /// Back up the whole cluster as of one second to a local file or a pipe, which `quorate import` can load into a cluster of any size.
    #[arg(long, env = "QUORATE_ALL", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) all: bool,
    /// With --all, do not wait for a consistent second. Concurrent writes, and parts of transactions, may or may not be included.
    #[arg(long, env = "QUORATE_BACKUP_QUICK", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) quick: bool,
    /// Copy every change into an archive, from which any second can be restored. Runs until it is stopped, and resumes.
    ///
    /// On SIGINT, SIGTERM or SIGHUP, the command saves the last changes, and exits with 0.
    #[arg(long, env = "QUORATE_BACKUP_FOLLOW", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) follow: bool,
    /// End the warning about the archive NAME, after its follower has been stopped for good.
    ///
    /// NAME is the archive's location, or its name in `quorate status`. For a URL, use the same S3 endpoint as the
    /// follower. Without NAME, this ends the warnings about all archives. No archive is changed.
    #[arg(long)]
    pub(crate) unfollow: bool,
    /// With --all, treat NAME as a directory: add a backup that is named by the time, and then delete all but the newest N of this
    /// cluster. With --follow, keep the newest N daily bases and their changes, and any further bases of those days.
    #[arg(long, env = "QUORATE_BACKUP_KEEP", value_name = "N")]
    pub(crate) keep: Option<std::num::NonZeroUsize>,
    /// With --all or --follow, encrypt for this public key of `age-keygen`. Can be repeated.
    #[arg(long, env = "QUORATE_BACKUP_RECIPIENT", value_name = "KEY", value_delimiter = ',')]
    pub(crate) recipient: Vec<String>,
    /// Encrypt for the public keys in this file, one per line. Can be repeated.
    #[arg(long, env = "QUORATE_BACKUP_RECIPIENTS_FILE", value_name = "FILE")]
    pub(crate) recipients_file: Vec<PathBuf>,
    /// Check that an archive or a file of --all can be restored, and exit with 1 if not.
    ///
    /// This reads the whole archive or file, and needs no cluster. NAME can also be a directory that --all --keep
    /// writes to.
    #[arg(long, env = "QUORATE_BACKUP_VERIFY", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) verify: bool,
    /// With --verify, decrypt with the private keys in this file of `age-keygen`. Can be repeated.
    #[arg(long, env = "QUORATE_BACKUP_IDENTITY", value_name = "FILE")]
    pub(crate) identity: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
    #[command(flatten)]
    pub(crate) token: TokenArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// A Redis or Valkey server to copy to instead of a file, such as `redis://HOST:6379`, whose password is in QUORATE_REDIS_PASSWORD.
    #[arg(value_name = "URL")]
    pub(crate) url: Option<PathBuf>,
    /// Export only keys with this prefix. A token that has a `key_prefix` requires it.
    #[arg(
        long,
        env = "QUORATE_PREFIX",
        default_value = "",
        hide_default_value = true,
        value_name = "TEXT"
    )]
    pub(crate) prefix: OsString,
    /// The output file, or - for stdout.
    ///
    /// The file is not encrypted, so a name such as `*.age` needs `--accept not-encrypted`. Only its owner can read the file.
    #[arg(long, env = "QUORATE_OUTPUT", default_value = "-", value_name = "FILE")]
    pub(crate) output: PathBuf,
    /// Do not wait for a consistent second. Concurrent writes, and parts of transactions, may or may not be included.
    ///
    /// The output has only the entries, without the header and the checksum that show whether it is complete.
    #[arg(long, env = "QUORATE_EXPORT_QUICK", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) quick: bool,
    /// Compress the output with gzip. `import` detects this.
    #[arg(long, env = "QUORATE_COMPACT", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) compact: bool,
    /// Decode `\xNN`, `\t`, `\n`, `\r` and `\\` in the key or prefix, as `quorate list` prints them.
    #[arg(long, env = "QUORATE_EXPORT_ESCAPED", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) escaped: bool,
    /// Copy only this Redis database, from 0 to 15.
    ///
    /// N is the database in Quorate. If a Redis URL names a database too, that is the one on the Redis server.
    #[arg(long, env = "QUORATE_EXPORT_DB", value_name = "N")]
    pub(crate) db: Option<Database>,
    #[command(flatten)]
    pub(crate) accept: AcceptArgs,
    #[command(flatten)]
    pub(crate) operator: OperatorArgs,
    #[command(flatten)]
    pub(crate) token: TokenArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// The files to import, objects such as s3://BUCKET/NAME, or a server such as `redis://HOST:6379`, whose password is in QUORATE_REDIS_PASSWORD. If omitted or -, the input is read from stdin.
    #[arg(value_name = "FILE")]
    pub(crate) sources: Vec<PathBuf>,
    /// Restore this second from the archive that FILE names: a time such as 14:04, '10m ago' or 2027-01-05T14:04:00Z, or latest.
    /// With --overwrite, keys that did not exist then are deleted.
    #[arg(long, env = "QUORATE_IMPORT_AS_OF", value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) as_of: Option<String>,
    /// Read mini-dynamo data directories (kv_ID.wal, kv_ID.snap.json and hints_ID.wal) instead of JSON lines.
    #[arg(long, env = "QUORATE_FROM_REFERENCE", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) from_reference: bool,
    /// Give every unexpired key in the input the input's value, even if clients have written or deleted it since.
    ///
    /// The whole input is validated before anything is written.
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// Import into a cluster that already has keys, and keep the values that are newer than those of the input.
    ///
    /// This can bring back keys that clients have deleted. Without --merge or --overwrite, an import stops if the cluster has
    /// selected keys other than those of its own interrupted run.
    #[arg(long, conflicts_with = "overwrite")]
    pub(crate) merge: bool,
    /// Do not ask for confirmation on a terminal before --overwrite deletes keys.
    #[arg(long, env = "QUORATE_IMPORT_YES", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) yes: bool,
    /// Do nothing if the cluster has already run an import with this name, and fail if that is unfinished.
    ///
    /// Waits up to 10 minutes for the cluster.
    #[arg(long, env = "QUORATE_IMPORT_ONCE", value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) once: Option<String>,
    /// Import only keys with this prefix. A token that has a `key_prefix` requires it.
    #[arg(
        long,
        env = "QUORATE_IMPORT_PREFIX",
        default_value = "",
        hide_default_value = true,
        value_name = "TEXT"
    )]
    pub(crate) prefix: OsString,
    /// Validate the input and report what the import would do, without importing anything.
    ///
    /// This reads all input first, and sorts it in TMPDIR. It writes only `quorate-import/probe`, to find the cluster's
    /// limits. With a read-only token, it warns that it cannot check them.
    #[arg(long, env = "QUORATE_IMPORT_DRY_RUN", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) dry_run: bool,
    /// Copy a Redis server, and then keep applying its changes. On SIGINT or SIGTERM, catch up and exit.
    #[arg(
        long,
        env = "QUORATE_IMPORT_FOLLOW",
        value_parser = clap::builder::FalseyValueParser::new()
    )]
    pub(crate) follow: bool,
    /// Compare a Redis server with the cluster, without writing anything. List the differences, and exit with 1 if
    /// there are any.
    #[arg(
        long,
        env = "QUORATE_IMPORT_VERIFY",
        value_parser = clap::builder::FalseyValueParser::new()
    )]
    pub(crate) verify: bool,
    /// Decode `\xNN`, `\t`, `\n`, `\r` and `\\` in the key or prefix, as `quorate list` prints them.
    #[arg(long, env = "QUORATE_IMPORT_ESCAPED", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) escaped: bool,
    /// Copy only this Redis database, from 0 to 15.
    ///
    /// N is the database in Quorate. If a Redis URL names a database too, that is the one on the Redis server.
    #[arg(long, env = "QUORATE_IMPORT_DB", value_name = "N")]
    pub(crate) db: Option<Database>,
    /// Decrypt with the private keys in this file of `age-keygen`. Can be repeated.
    #[arg(long, env = "QUORATE_IMPORT_IDENTITY", value_name = "FILE")]
    pub(crate) identity: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) accept: AcceptArgs,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}
