//! Parses the commands that list keys, and checks the client's rights.

use bytes::Bytes;

use super::Host;
use crate::{Command, Database, Glob, Reply, error, family::keyword, integer};

const FLUSH_IS_OFF: Reply = error::fixed(
    "ERR database 0 holds all keys of the HTTP API too; set redis_allow_flush in nodes.json to \
     allow FLUSHDB and FLUSHALL to delete them",
);

/// The reply if the caller does not use [`Session::random_key`](super::Session::random_key).
const NO_RANDOM_KEY: Reply =
    error::fixed("ERR unknown command 'RANDOMKEY', with args beginning with: ");

/// A command that needs a list of keys.
#[derive(Debug)]
pub enum KeyspaceCommand {
    /// `SCAN`
    Scan(Database, Scan),
    /// `KEYS`
    Keys(Database, Glob),
    /// `DBSIZE`
    Count(Database),
    /// `FLUSHDB` or `FLUSHALL`
    Flush(Vec<Database>),
}

/// The arguments of `SCAN`.
#[derive(Debug)]
pub struct Scan {
    /// The cursor, which is 0 at the start.
    pub cursor: u64,
    /// The pattern of `MATCH`, or `*`.
    pub pattern: Glob,
    /// About how many keys to examine.
    pub count: usize,
    /// The argument of `TYPE`.
    pub type_name: Option<Bytes>,
}

impl KeyspaceCommand {
    pub(super) fn parse(
        command: &Command,
        database: Database,
        host: &impl Host,
    ) -> Result<Self, Reply> {
        let name = command.spec().name();
        let args = &command.args()[1..];
        let parsed = match name {
            "scan" => Self::Scan(database, Scan::parse(args)?),
            "keys" => Self::Keys(database, Glob::new(&args[0])?),
            "dbsize" => Self::Count(database),
            "randomkey" => return Err(NO_RANDOM_KEY),
            _ if args.len() > 1 || !args.iter().all(|it| is_flush_mode(it)) => {
                return Err(error::SYNTAX);
            }
            "flushdb" => Self::Flush(vec![database]),
            _ => Self::Flush(Database::all().collect()),
        };
        match &parsed {
            Self::Scan(_, Scan { pattern, .. }) | Self::Keys(_, pattern) => {
                let is_allowed = host.allows(pattern.literal_prefix(), false);
                if is_allowed { Ok(parsed) } else { Err(error::KEY_NOT_ALLOWED) }
            }
            _ if !host.allows(b"", command.spec().is_write()) => Err(error::no_permission(name)),
            Self::Flush(all) if all.contains(&Database::default()) && !host.allows_flush() => {
                Err(FLUSH_IS_OFF)
            }
            _ => Ok(parsed),
        }
    }
}

impl Scan {
    fn parse(args: &[Bytes]) -> Result<Self, Reply> {
        let cursor = str::from_utf8(&args[0]).ok().and_then(|text| text.parse().ok());
        let cursor = cursor.ok_or(error::fixed("ERR invalid cursor"))?;
        let mut pattern = &b"*"[..];
        let mut count = 10;
        let mut type_name = None;
        for option in args[1..].chunks(2) {
            match (&keyword(&option[0])[..], option.get(1)) {
                (b"match", Some(text)) => pattern = text,
                (b"type", Some(name)) => type_name = Some(name.clone()),
                (b"count", Some(text)) => match integer::argument(text)? {
                    number @ 1.. => count = integer::magnitude(number),
                    _ => return Err(error::SYNTAX),
                },
                _ => return Err(error::SYNTAX),
            }
        }
        Ok(Self { cursor, pattern: Glob::new(pattern)?, count, type_name })
    }
}

pub(super) fn is_flush_mode(arg: &[u8]) -> bool {
    matches!(&keyword(arg)[..], b"sync" | b"async")
}
