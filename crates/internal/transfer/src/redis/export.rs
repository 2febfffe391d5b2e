//! `export`: writes entries to a server with `RESTORE`, and stops before that server would evict a key.

mod large;

use quorate_client::Client;
use quorate_redis::{Database, Value, element_count, to_dump};
use redis::{Cmd, cmd};

use super::{
    ClusterClock, Event, RedisUrl, RemoteKey, Scope, Totals,
    clock::MAX_SKEW_MS,
    cluster::Listing,
    error::{MigrationError, Result},
    identity::ensure_distinct,
    report::Report,
    server::{Server, error_code, error_text, is_unavailable, message, refused, time_ms},
};
use crate::{Entry, TransferError, import::decision::Outcome};

/// The memory that the keys of one pipeline may take in the server, unless there is only one.
const PIPELINE_BYTES: u64 = 256 << 10;
/// The most memory that Redis takes for a key or an element, besides its bytes.
const OVERHEAD_BYTES: u64 = 128;
/// The memory that stays free for the server's own allocations. Redis 7 takes 24 KiB for the statistics of each command that it first runs.
const RESERVE_BYTES: u64 = 1 << 20;
const WOULD_EVICT: &str = "Redis would evict keys to make room; raise its maxmemory";
const NO_INFO: &str = "Redis does not allow INFO, so the export cannot check that it evicts no keys at maxmemory; to continue anyway, add --accept lossy-copy";
const EXISTS: &str = "the server already has this key; to replace it, add --accept existing-keys";
const SIBLINGS: &str =
    "it has siblings; merge them, or add --accept lossy-copy to copy only the newest";

/// A server that is being written.
pub struct Target<'a> {
    server: Server,
    scope: Scope,
    report: Report<'a>,
    /// How far the server's clock is ahead of the cluster's, if that is beyond doubt.
    skew_ms: i64,
    has_one_database: bool,
    /// Whether to write keys of which Redis can store only a part.
    accepts_loss: bool,
    /// Whether to replace the keys that the server already has.
    replaces: bool,
    /// The server's count of evicted keys at the start.
    evicted_keys: u64,
    /// The number of keys in databases that are not selected.
    unselected: u64,
}

struct Restore {
    key: RemoteKey,
    command: Cmd,
    /// An upper bound for the memory of the request and of the key.
    bytes: u64,
}

impl<'a> Target<'a> {
    /// Connects, and waits while the server loads its data.
    ///
    /// # Errors
    /// [`MigrationError`] if the cluster or the server cannot be used.
    pub async fn open(
        client: &Client,
        url: &RedisUrl,
        scope: Scope,
        accepts_loss: bool,
        observer: impl FnMut(Event<'_>) + 'a,
    ) -> Result<Self> {
        let mut report = Report::new(observer);
        let mut server = Server::open(url, &mut report)?;
        ensure_distinct(client, &scope, &mut server).await?;
        let clock = ClusterClock::read(client).await?;
        let sent_ms = clock.now_ms();
        let time = server.call("TIME", &[])?;
        let skew = |ms: u64| ms.cast_signed() - ms.clamp(sent_ms, clock.now_ms()).cast_signed();
        let skew_ms =
            time_ms(&time).map(skew).filter(|ms| ms.unsigned_abs() > MAX_SKEW_MS).unwrap_or(0);
        if skew_ms != 0 {
            report.warn("the clocks of Redis and the cluster differ, so keys keep their remaining time to live");
        }
        let stats = server.info(&["stats"])?;
        if stats.is_none() && !accepts_loss {
            return Err(MigrationError::Refused(NO_INFO.into()));
        }
        // The export itself needs no permission to list keys, so it goes on without the count.
        match count_near_misses(client, &scope).await {
            Ok(count) => report.totals.near_misses = count,
            Err(_) => report.warn("keys with this prefix in other databases are left out; select a database with --db"),
        }
        report.warn_of_near_misses();
        let evicted_keys = stats.map_or(0, |info| info.number("evicted_keys"));
        Ok(Self {
            has_one_database: server.ignores_select()?,
            server,
            scope,
            report,
            skew_ms,
            accepts_loss,
            replaces: false,
            evicted_keys,
            unselected: 0,
        })
    }

    /// Sets whether keys that the server already has are replaced. Otherwise they are reported, and left as they are.
    #[must_use]
    pub fn replacing(self, replaces: bool) -> Self {
        Self { replaces, ..self }
    }

    /// Writes those entries that are in the scope.
    ///
    /// # Errors
    /// [`MigrationError`] if the server fails or is full. Keys that it rejects are only reported.
    pub fn write(&mut self, entries: Vec<Entry>) -> Result<()> {
        let mut restores = Vec::new();
        // A collection that has lost all of its pages has no value.
        for entry in entries.into_iter().filter(|it| it.value.is_some()) {
            let Some(key) = self.remote_key(&entry) else { continue };
            if !entry.older.is_empty() && !self.accepts_loss {
                self.report.differs(&key, Outcome::Rejected, SIBLINGS);
                continue;
            }
            let expires_ms =
                entry.expires_ms.map(|ms| ms.saturating_add_signed(self.skew_ms).max(1));
            match &entry.collection {
                Some(collection) => self.write_large(&key, collection, expires_ms)?,
                None => restores.extend(self.restore(key, entry, expires_ms.unwrap_or(0))),
            }
        }
        restores.sort_by_key(|restore| restore.key.database);
        let mut rest = &restores[..];
        while let Some(first) = rest.first() {
            let free = self.check_memory()?.unwrap_or(u64::MAX);
            if first.bytes > free {
                return Err(MigrationError::Refused(WOULD_EVICT.into()));
            }
            let mut bytes = 0;
            let fitting = rest.iter().take_while(|it| {
                bytes += it.bytes;
                it.key.database == first.key.database && bytes <= PIPELINE_BYTES.min(free)
            });
            let pipeline;
            (pipeline, rest) = rest.split_at(fitting.count().max(1));
            self.send(first.key.database, pipeline)?;
        }
        Ok(())
    }

    /// Returns the totals, in which the copied keys count as created.
    ///
    /// # Errors
    /// [`MigrationError`] if the server has evicted keys, or if all keys are in databases that are not selected.
    pub fn finish(mut self) -> Result<Totals> {
        self.check_memory()?;
        if self.unselected > 0 {
            let text = format!(
                "{} keys are in databases that are not selected, and were not exported",
                self.unselected
            );
            if self.report.totals.counts.written == 0 {
                return Err(MigrationError::Refused(format!(
                    "{text}; choose the cluster's database with --db"
                )));
            }
            self.report.warn(&text);
        }
        Ok(self.report.totals)
    }

    /// Fails if the server has evicted a key. Returns how much it can take before it does.
    fn check_memory(&mut self) -> Result<Option<u64>> {
        let Some(info) = self.server.info(&["memory", "stats"])? else { return Ok(None) };
        match info.number("evicted_keys").saturating_sub(self.evicted_keys) {
            0 => Ok(info.bytes_until_eviction().map(|it| it.saturating_sub(RESERVE_BYTES))),
            count => Err(MigrationError::Refused(format!(
                "Redis has evicted at least {count} keys; raise its maxmemory"
            ))),
        }
    }

    fn remote_key(&mut self, entry: &Entry) -> Option<RemoteKey> {
        let Some(key) = self.scope.remote_key(&entry.key) else {
            let is_selected = |local| self.scope.selections().any(|(_, it)| it.local == local);
            self.unselected +=
                u64::from(Database::of_stored(&entry.key).is_some_and(|(it, _)| !is_selected(it)));
            return None;
        };
        Some(key)
    }

    fn restore(&mut self, key: RemoteKey, entry: Entry, expires_ms: u64) -> Option<Restore> {
        let value = Value::new(entry.value.unwrap_or_default(), entry.media_type, None);
        let payload = to_dump(&value)
            .map_err(|error| self.report.differs(&key, Outcome::Rejected, &message(error)))
            .ok()?;
        let mut command = cmd("RESTORE");
        command.arg(&key.name[..]).arg(expires_ms).arg(&payload[..]).arg("ABSTTL");
        if self.replaces {
            command.arg("REPLACE");
        }
        let bytes = 3 * (key.name.len() + payload.len()) as u64
            + OVERHEAD_BYTES * (2 + u64::from(element_count(&value)));
        Some(Restore { key, command, bytes })
    }

    fn check_database(&self, database: u32) -> Result<()> {
        if database > 0 && self.has_one_database && self.scope.only.is_none() {
            return Err(MigrationError::Refused(format!(
                "this server has a single key space, and the cluster has keys in database {database}; select one with --db"
            )));
        }
        Ok(())
    }

    fn send(&mut self, database: u32, restores: &[Restore]) -> Result<()> {
        self.check_database(database)?;
        let commands: Vec<_> = restores.iter().map(|restore| restore.command.clone()).collect();
        for (restore, reply) in restores.iter().zip(self.server.request(Some(database), &commands)?)
        {
            match rejection("RESTORE", &reply)? {
                None => self.report.count(Outcome::Created),
                Some(cause) => self.report.differs(&restore.key, Outcome::Rejected, &cause),
            }
        }
        Ok(())
    }
}

/// The cause if the server has rejected only the key of a command.
fn rejection(command: &str, reply: &redis::Value) -> Result<Option<String>> {
    match error_code(reply) {
        None => Ok(None),
        Some("BUSYKEY") => Ok(Some(EXISTS.to_owned())),
        // In a Redis Cluster, a large key with `}` but no hash tag is not in the slot of its temporary key.
        Some("ERR" | "NOPERM" | "CROSSSLOT") if !is_unavailable(reply) => {
            Ok(Some(error_text(reply)))
        }
        // Such as `OOM`, `READONLY` and `MISCONF`, which every other key would get too.
        Some(_) => Err(refused(command, reply)),
    }
}

async fn count_near_misses(
    client: &Client,
    scope: &Scope,
) -> std::result::Result<u64, TransferError> {
    let mut listing = Listing::of(&scope.near_misses());
    let mut count = 0;
    while let Some(keys) = listing.next(client).await? {
        count += keys.len() as u64;
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_that_every_key_would_get_ends_the_export() {
        for (error, ends) in [("ERR a", false), ("CROSSSLOT a", false), ("READONLY a", true)] {
            let reply = redis::parse_redis_value(format!("-{error}\r\n").as_bytes()).unwrap();
            let is_rejected = rejection("RENAME", &reply).ok().map(|it| it.is_some());
            assert_eq!(is_rejected, (!ends).then_some(true), "{error}");
        }
    }
}
