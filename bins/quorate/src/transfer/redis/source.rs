//! Reads all keys of a running server, with `SCAN` and `DUMP`.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use quorate_record::{MAX_EXPIRY_MS, Timestamp};
use quorate_redis::{CommandSpec, Database, internal::from_dump};
use quorate_transfer::Entry;
use redis::{Connection, Value, cmd, pipe};

use super::{LeftOut, connect, message};
use crate::{
    escape,
    terminal::{note, print},
};

const SCAN_COUNT: usize = 1000;
/// The server's memory for the keys of one batch. A larger key cannot fit, and is not fetched.
const MAX_BATCH_BYTES: i64 = 64 << 20;
/// The size of a key if the server does not allow `MEMORY USAGE`.
const ASSUMED_BYTES: i64 = 1 << 20;

pub(in crate::transfer) struct Source {
    connection: Connection,
    prefix: Vec<u8>,
    /// The databases that have not been started.
    databases: BTreeSet<usize>,
    database: usize,
    /// 0 between two databases.
    cursor: u64,
    /// The keys that were scanned but not fetched, with their sizes.
    keys: Vec<(Vec<u8>, i64)>,
    /// Whether the server has `PEXPIRETIME`, which came with Redis 7.
    has_absolute_expiry: bool,
    /// The time of all entries, which makes them newer than those of an earlier import.
    began: Timestamp,
    pub(in crate::transfer) left_out: LeftOut,
}

impl Source {
    /// Connects, to read the keys whose stored form starts with `prefix`.
    pub(in crate::transfer) fn open(url: &str, prefix: &[u8]) -> Result<Self> {
        let mut connection = connect(url)?;
        if info(&mut connection, "cluster")?.contains("cluster_enabled:1") {
            note(
                "warning: this server has only its part of a Redis Cluster; import each primary in turn\n",
            );
        }
        let index = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse().ok();
        let mut databases: BTreeSet<usize> =
            info(&mut connection, "keyspace")?.lines().filter_map(index).collect();
        // Some servers and proxies list no databases, which must not pass for an empty source.
        databases.extend(
            Database::all()
                .map(Database::index)
                .filter(|it| *it == 0 || cmd("SELECT").arg(it).exec(&mut connection).is_ok()),
        );
        Ok(Self {
            databases,
            has_absolute_expiry: cmd("PEXPIRETIME").arg("key").exec(&mut connection).is_ok(),
            connection,
            prefix: prefix.to_vec(),
            database: 0,
            cursor: 0,
            keys: Vec::new(),
            began: Timestamp::from_wall_ms(now_ms()),
            left_out: LeftOut::default(),
        })
    }

    /// Prints the commands that the server has run and that Quorate lacks.
    pub(in crate::transfer) fn print_missing_commands(&mut self) -> Result<()> {
        let statistics = info(&mut self.connection, "commandstats")?;
        let missing = statistics.lines().filter_map(|line| {
            let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
            let calls: u64 = rest.split(',').next()?.parse().ok()?;
            let is_missing = calls > 0 && !CommandSpec::supports(name);
            is_missing.then(|| {
                format!(
                    "unsupported command: {} ({calls} calls)\n",
                    escape::bytes(name.to_uppercase().as_bytes())
                )
            })
        });
        print(missing.collect::<BTreeSet<_>>().into_iter().collect::<String>())
    }

    /// Returns the next entries, or `None` after the last.
    pub(in crate::transfer) fn read(&mut self) -> Result<Option<Vec<Entry>>> {
        while self.keys.is_empty() {
            if self.cursor == 0 {
                let Some(database) = self.databases.pop_first() else { return Ok(None) };
                cmd("SELECT").arg(database).exec(&mut self.connection).context("SELECT failed")?;
                self.database = database;
            }
            self.scan().context("cannot scan the keys of Redis")?;
        }
        let mut bytes = 0;
        let count = self
            .keys
            .iter()
            .take_while(|(_, size)| {
                bytes += size;
                bytes <= MAX_BATCH_BYTES
            })
            .count();
        let keys: Vec<_> = self.keys.drain(..count).map(|(key, _)| key).collect();
        self.fetch(&keys).map(Some).context("cannot read the values of Redis")
    }

    fn scan(&mut self) -> Result<()> {
        let mut keys: Vec<Vec<u8>>;
        (self.cursor, keys) = cmd("SCAN")
            .arg(self.cursor)
            .arg("COUNT")
            .arg(SCAN_COUNT)
            .query(&mut self.connection)?;
        // A key whose name matches in another database is kept, so that the import warns of it.
        let stored =
            |key: &[u8]| Database::all().nth(self.database)?.stored_key(&key.to_vec().into()).ok();
        keys.retain(|key| {
            key.starts_with(&self.prefix)
                || stored(key).is_some_and(|it| it.as_bytes().starts_with(&self.prefix))
        });
        if keys.is_empty() {
            return Ok(());
        }
        let mut requests = pipe();
        for key in &keys {
            requests.cmd("MEMORY").arg("USAGE").arg(key).arg("SAMPLES").arg(0);
        }
        let sizes: Vec<Value> = requests.ignore_errors().query(&mut self.connection)?;
        for (key, size) in keys.into_iter().zip(sizes) {
            match size {
                Value::Int(bytes) if bytes > MAX_BATCH_BYTES => self.left_out.add(
                    self.database,
                    &key,
                    format_args!("it takes {} MiB in Redis", bytes >> 20),
                ),
                Value::Int(bytes) => self.keys.push((key, bytes)),
                _ => self.keys.push((key, ASSUMED_BYTES)),
            }
        }
        Ok(())
    }

    fn fetch(&mut self, keys: &[Vec<u8>]) -> Result<Vec<Entry>> {
        let (expiry, origin_ms) =
            if self.has_absolute_expiry { ("PEXPIRETIME", 0) } else { ("PTTL", now_ms()) };
        let mut requests = pipe();
        for key in keys {
            requests
                .cmd("MULTI")
                .ignore()
                .cmd("DUMP")
                .arg(key)
                .ignore()
                .cmd(expiry)
                .arg(key)
                .ignore()
                .cmd("EXEC");
        }
        let replies: Vec<Value> = requests.query(&mut self.connection)?;
        let mut entries = Vec::new();
        for (key, reply) in keys.iter().zip(replies) {
            // The key may have expired or been deleted since the scan.
            let (Some(payload), time @ -1..) =
                redis::from_redis_value::<(Option<Vec<u8>>, i64)>(reply)?
            else {
                continue;
            };
            let expires_ms = u64::try_from(time).ok().map(|ms| (origin_ms + ms).min(MAX_EXPIRY_MS));
            match self.entry(key, payload, expires_ms) {
                Ok(entry) => entries.push(entry),
                Err(cause) => self.left_out.add(self.database, key, cause),
            }
        }
        Ok(entries)
    }

    fn entry(
        &self,
        key: &[u8],
        payload: Vec<u8>,
        expires_ms: Option<u64>,
    ) -> Result<Entry, String> {
        let database =
            Database::all().nth(self.database).ok_or("Quorate has the databases 0 to 15")?;
        let key = database.stored_key(&key.to_vec().into()).map_err(message)?;
        let value = from_dump(&payload.into()).map_err(message)?;
        let mut entry = Entry::new(key, Some(value.bytes), self.began);
        (entry.media_type, entry.expires_ms) = (value.media_type, expires_ms);
        Ok(entry)
    }
}

fn info(connection: &mut Connection, section: &str) -> Result<String> {
    cmd("INFO").arg(section).query(connection).with_context(|| format!("INFO {section} failed"))
}

fn now_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |it| it.as_millis().try_into().unwrap_or(u64::MAX))
}
