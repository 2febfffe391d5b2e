//! Reads keys from a server that is in production.
//!
//! Replies count toward `maxmemory` until they are sent, so pipelines are small. No command is queued in a `MULTI`, which a full
//! server rejects.
//!
//! A pipeline takes at most 256 KiB of the server's memory, and less if it is near `maxmemory`. A larger value is read alone, and
//! is left out if that would make Redis evict keys. A stream is also left out if the list of one group's consumers would do that.
//!
//! A large collection is read in parts, and the size of each reply decides how many elements the next one has. If a bucket of a
//! hash may not fit in the free memory, its values are read one at a time, which needs Redis 7.4 or Valkey 8.
//!
//! Redis can still evict keys in these cases:
//!
//! - Large elements follow small ones. A part leaves room for each element to have 1 MiB, but small ones are read at least 8 at a time.
//! - The names of consumers are longer than the assumed 128 bytes.
//! - Less than about 1 MiB is free. Redis 7 allocates about 25 KiB for each command on its first use.

mod activity;
mod background;
mod databases;
mod health;
mod large;

use std::{collections::VecDeque, sync::Weak};

use quorate_redis::{Dumped, MAX_COLLECTION_BYTES, from_dump_if_flat};
use redis::{Cmd, Value, cmd};

pub(in crate::redis) use self::{activity::Removals, background::BackgroundRead};
use self::{
    databases::Databases,
    health::{Health, MIN_PIPELINE_BYTES},
};
use super::{
    RedisUrl, Server, command, error_text, is_unavailable, message, number, refused,
    size::{Size, measure},
    time_ms,
};
use crate::collection::{Assembler, Collection};
use crate::redis::{
    RemoteKey, Scope,
    clock::{ClusterClock, Expiry, RemoteExpiry, SUM_ERROR_MS},
    error::{MigrationError, Result},
    report::Report,
};

/// How many keys [`Source::scan`] looks at.
const SCANNED_KEYS: u64 = 2048;
/// The size of the values after which [`Source::fetch`] returns.
const FETCHED_BYTES: usize = 8 << 20;
/// The memory that the commands and replies for a key take in the server, without its name and value.
const KEY_OVERHEAD_BYTES: u64 = 128;
/// How often [`Source::fetch`] reads a key again to get an exact expiry time.
const REREADS: u32 = 256;

/// A value that Quorate can store.
#[derive(Clone, Debug)]
pub(in crate::redis) struct RemoteValue {
    pub(in crate::redis) value: quorate_redis::Value,
    /// The elements of a large collection, whose summary is in `value`.
    pub(in crate::redis) large: Option<Collection>,
    /// Whether the collection has changed while it was read in parts.
    pub(in crate::redis) has_changed: bool,
    /// Whether it is a stream with ids or settings of idempotent producers, which `value` lacks.
    pub(in crate::redis) has_producer_state: bool,
    /// Only `DUMP` has the exact times in the groups of a stream. Other commands give them relative to the server's clock.
    pub(in crate::redis) has_exact_times: bool,
    pub(in crate::redis) expiry: Option<Expiry>,
}

impl RemoteValue {
    pub(in crate::redis) fn size_bytes(&self) -> usize {
        let large = self.large.as_ref().map(|it| it.items as u64 + it.data_bytes);
        large.map_or(self.value.bytes.len(), |it| usize::try_from(it).unwrap_or(usize::MAX))
    }
}

/// A key's value, `None` if it has none, or why it cannot be copied.
pub(in crate::redis) type Reading = std::result::Result<Option<RemoteValue>, String>;

/// Keys whose sizes are known, and whose values have not been read.
pub(in crate::redis) struct Measured {
    keys: VecDeque<(RemoteKey, Size)>,
    /// The large collections that [`Source::fetch`] has skipped; `None` if it reads them.
    skipped: Option<Vec<RemoteKey>>,
}

impl Measured {
    /// Leaves large collections to the caller, because reading one can take minutes.
    pub(in crate::redis) fn skipping_large(self) -> Self {
        Self { skipped: Some(Vec::new()), ..self }
    }

    pub(in crate::redis) fn into_skipped(self) -> Vec<RemoteKey> {
        self.skipped.unwrap_or_default()
    }
}

/// The position in a scan of several databases.
pub(in crate::redis) struct Scan {
    databases: VecDeque<u32>,
    cursor: u64,
}

pub(in crate::redis) struct Source {
    pub(in crate::redis) server: Server,
    databases: Databases,
    health: Health,
    has_absolute_expiry: bool,
    assembler: Assembler,
    /// The owner of a [`BackgroundRead`], without which it is cancelled.
    owner: Option<Weak<()>>,
}

impl Source {
    /// Connects, and waits until the server has its data.
    pub(in crate::redis) fn open(
        url: &RedisUrl,
        scope: &Scope,
        report: &mut Report<'_>,
    ) -> Result<Self> {
        let mut server = Server::open(url, report)?;
        let health = Health::wait(&mut server, report)?;
        let databases = Databases::find(&mut server, scope, report)?;
        let has_absolute_expiry =
            !is_unavailable(&server.call("PEXPIRETIME", &[b"quorate-migration"])?);
        let assembler = Assembler::default();
        Ok(Self { server, databases, health, has_absolute_expiry, assembler, owner: None })
    }

    /// Fails if the data that was read so far may no longer be the server's, or its primary's.
    pub(in crate::redis) fn check(&mut self) -> Result<()> {
        self.health.check(&mut self.server)?;
        self.databases.check(&mut self.server)
    }

    /// The databases of the scope that have had keys since the connection was opened.
    pub(in crate::redis) fn databases(&mut self) -> Result<Vec<u32>> {
        self.databases.occupied(&mut self.server)
    }

    pub(in crate::redis) fn start_scan(&mut self) -> Result<Scan> {
        Ok(Scan { databases: self.databases()?.into(), cursor: 0 })
    }

    /// Returns the next keys, or `None` after the last. A key may be returned twice.
    pub(in crate::redis) fn scan(&mut self, scan: &mut Scan) -> Result<Option<Vec<RemoteKey>>> {
        let Some(&database) = scan.databases.front() else { return Ok(None) };
        self.health.check_if_due(&mut self.server)?;
        let count = self.health.pipeline_bytes() / (4 * KEY_OVERHEAD_BYTES);
        let mut keys = Vec::new();
        for _ in 0..SCANNED_KEYS.div_ceil(count) {
            let mut request = cmd("SCAN");
            request.arg(scan.cursor).arg("COUNT").arg(count);
            let reply = self.server.request(Some(database), &[request])?.remove(0);
            let page = redis::from_redis_value_ref::<(u64, Vec<Vec<u8>>)>(&reply);
            let (cursor, names) = page.map_err(|_| refused("SCAN", &reply))?;
            keys.extend(names.into_iter().map(|name| RemoteKey { database, name: name.into() }));
            scan.cursor = cursor;
            if cursor == 0 {
                scan.databases.pop_front();
                break;
            }
        }
        keys.sort_unstable();
        keys.dedup();
        Ok(Some(keys))
    }

    /// Whether each key exists. One that the user may not read counts as existing.
    pub(in crate::redis) fn exist(&mut self, keys: &[RemoteKey]) -> Result<Vec<bool>> {
        let mut exist = Vec::new();
        for (database, keys) in pipelines(keys, self.health.pipeline_bytes()) {
            if !self.databases.note_if_present(database) {
                exist.extend(keys.iter().map(|_| false));
                continue;
            }
            let commands: Vec<_> = keys.iter().map(|key| command("PTTL", &[&key.name])).collect();
            for reply in self.server.request(Some(database), &commands)? {
                if is_unavailable(&reply) {
                    return Err(refused("PTTL", &reply));
                }
                exist.push(reply != ABSENT);
            }
        }
        Ok(exist)
    }

    /// Measures keys, which should be grouped by database.
    pub(in crate::redis) fn measure(&mut self, keys: &[RemoteKey]) -> Result<Measured> {
        let mut measured = VecDeque::new();
        for (database, keys) in pipelines(keys, self.health.pipeline_bytes()) {
            measured.extend(keys.iter().cloned().zip(measure(&mut self.server, database, keys)?));
        }
        Ok(Measured { keys: measured, skipped: None })
    }

    /// Reads some of the keys, or returns `None` if none are left.
    pub(in crate::redis) fn fetch(
        &mut self,
        Measured { keys, skipped }: &mut Measured,
        clock: ClusterClock,
    ) -> Result<Option<Vec<(RemoteKey, Reading)>>> {
        let mut readings = Vec::new();
        let mut bytes = 0;
        let mut rereads = 0..REREADS;
        while !keys.is_empty() && bytes < FETCHED_BYTES {
            self.health.check_if_due(&mut self.server)?;
            if let Some((_, Size::Large | Size::UnknownDump)) = keys.front() {
                let (key, size) = keys.pop_front().expect("there is one");
                if let Some(skipped) = skipped.as_mut().filter(|_| size == Size::Large) {
                    skipped.push(key);
                    continue;
                }
                let reading = self.read_in_parts(&key, clock)?;
                bytes += reading.iter().flatten().map(RemoteValue::size_bytes).sum::<usize>();
                readings.push((key, reading));
                continue;
            }
            let pipeline = self.take_pipeline(keys, &mut readings);
            let Some(database) = pipeline.first().map(|(key, _)| key.database) else { continue };
            let commands: Vec<_> =
                pipeline.iter().flat_map(|(key, _)| self.commands(key)).collect();
            let sent_ms = clock.now_ms();
            let mut replies = match self.server.request(Some(database), &commands) {
                Err(MigrationError::Interrupted(_))
                    if is_large(&pipeline) && self.server.has_disconnected() =>
                {
                    let size = match pipeline.len() {
                        1 => Size::Unfit(TOO_LARGE_FOR_CLIENTS.into()),
                        _ => Size::Unknown,
                    };
                    pipeline.into_iter().for_each(|(key, _)| keys.push_front((key, size.clone())));
                    continue;
                }
                replies => replies?.into_iter(),
            };
            let mut next = || replies.next().expect("each command has a reply");
            let period = [sent_ms, clock.now_ms()];
            for (key, size) in pipeline {
                let time = next();
                let ttl = next();
                let is_delayed = !self.has_absolute_expiry && is_delayed([&time, &next()]);
                let replies = [time, ttl, next()];
                if is_delayed && number(&replies[1]).is_some() && rereads.next().is_some() {
                    keys.push_front((key, size));
                    continue;
                }
                if let [_, ABSENT, Value::BulkString(_)] | [ABSENT, _, Value::BulkString(_)] =
                    replies
                {
                    // The key was created between the commands.
                    keys.push_front((key, size));
                    continue;
                }
                let reading = match reading(replies, period)? {
                    Ok(reading) => reading,
                    Err(size) => {
                        keys.push_front((key, size));
                        continue;
                    }
                };
                bytes += reading.iter().flatten().map(RemoteValue::size_bytes).sum::<usize>();
                readings.push((key, reading));
            }
        }
        Ok(Some(readings).filter(|it| !it.is_empty()))
    }

    /// Removes the keys for the next pipeline, and adds those that need no request to `readings`.
    fn take_pipeline(
        &self,
        keys: &mut VecDeque<(RemoteKey, Size)>,
        readings: &mut Vec<(RemoteKey, Reading)>,
    ) -> Vec<(RemoteKey, Size)> {
        let mut pipeline = Vec::<(RemoteKey, _)>::new();
        let mut room = self.health.pipeline_bytes();
        while let Some((key, size)) = keys.pop_front() {
            let value_bytes = match size {
                Size::Large | Size::UnknownDump => {
                    keys.push_front((key, size));
                    break;
                }
                Size::Absent => Err(Ok(None)),
                Size::Unfit(ref cause) => Err(Err(cause.clone())),
                Size::Bytes(bytes) if self.health.would_evict(bytes) => {
                    Err(Err(WOULD_EVICT.to_owned()))
                }
                Size::Bytes(bytes) => Ok(bytes),
                Size::Unknown => Ok(self.health.pipeline_bytes()),
            };
            match value_bytes.map(|bytes| bytes + cost(&key)) {
                Err(reading) => readings.push((key, reading)),
                Ok(bytes)
                    if pipeline
                        .first()
                        .is_some_and(|(it, _)| bytes > room || it.database != key.database) =>
                {
                    keys.push_front((key, size));
                    break;
                }
                Ok(bytes) => {
                    room = room.saturating_sub(bytes);
                    pipeline.push((key, size));
                }
            }
        }
        pipeline
    }

    /// `DUMP` is last, because Redis evicts before a command, and a large reply is usually sent before the next one.
    fn commands(&self, key: &RemoteKey) -> Vec<Cmd> {
        let [ttl, dump] = ["PTTL", "DUMP"].map(|name| command(name, &[&key.name]));
        if self.has_absolute_expiry {
            vec![command("PEXPIRETIME", &[&key.name]), ttl, dump]
        } else {
            vec![cmd("TIME"), ttl, cmd("TIME"), dump]
        }
    }
}

const WOULD_EVICT: &str = "reading it would make Redis evict keys; raise maxmemory";
const TOO_LARGE_FOR_CLIENTS: &str = "Redis closes the connection instead of sending it; raise its client-output-buffer-limit for normal clients";

/// Whether the replies may count toward `client-output-buffer-limit`.
fn is_large(pipeline: &[(RemoteKey, Size)]) -> bool {
    let bytes = pipeline.iter().map(|(key, size)| match size {
        Size::Bytes(bytes) => cost(key) + bytes,
        _ => MIN_PIPELINE_BYTES,
    });
    bytes.sum::<u64>() >= MIN_PIPELINE_BYTES
}

/// Whether another client's slow command has run between two `TIME`s. Redis reads a long pipeline in pieces.
fn is_delayed(times: [&Value; 2]) -> bool {
    matches!(times.map(time_ms), [Some(before), Some(after)] if before.abs_diff(after) > SUM_ERROR_MS / 2)
}

/// The reply to `PTTL` and `PEXPIRETIME` for a key that does not exist.
const ABSENT: Value = Value::Int(-2);

/// Interprets the replies to [`Source::commands`], which ran within `period` on the cluster's clock. The inner error says why the key
/// must be read in parts.
fn reading(
    [time, ttl, dump]: [Value; 3],
    period: [u64; 2],
) -> Result<std::result::Result<Reading, Size>> {
    for (name, reply) in [("DUMP", &dump), ("PTTL", &ttl)] {
        match reply {
            _ if is_unavailable(reply) => return Err(refused(name, reply)),
            Value::ServerError(_) => return Ok(Ok(Err(error_text(reply)))),
            _ => {}
        }
    }
    let payload = match dump {
        Value::BulkString(payload) => payload,
        Value::Nil => return Ok(Ok(Ok(None))),
        other => return Err(refused("DUMP", &other)),
    };
    let expiry = expiry(&time, &ttl, period);
    let is_small = payload.len() <= MAX_COLLECTION_BYTES;
    Ok(match from_dump_if_flat(&payload.into()) {
        Ok(Dumped::Flat(value)) => Ok(Ok(Some(RemoteValue {
            value,
            large: None,
            has_changed: false,
            has_producer_state: false,
            has_exact_times: true,
            expiry,
        }))),
        Ok(Dumped::Unknown) if is_small => Err(Size::UnknownDump),
        Ok(Dumped::Unknown | Dumped::Large) => Err(Size::Large),
        Err(error) => Ok(Err(message(error))),
    })
}

fn expiry(time: &Value, ttl: &Value, period: [u64; 2]) -> Option<Expiry> {
    let remaining_ms = number(ttl)?;
    let at_ms = number(time);
    let server_ms = time_ms(time);
    Some(RemoteExpiry { remaining_ms, at_ms, server_ms }.in_cluster(period))
}

fn cost(key: &RemoteKey) -> u64 {
    KEY_OVERHEAD_BYTES + 3 * key.name.len() as u64
}

/// Splits keys into runs of one database whose commands take at most `max_bytes`.
fn pipelines(mut keys: &[RemoteKey], max_bytes: u64) -> impl Iterator<Item = (u32, &[RemoteKey])> {
    std::iter::from_fn(move || {
        let database = keys.first()?.database;
        let mut bytes = 0;
        let fitting = keys.iter().take_while(|key| {
            bytes += cost(key);
            key.database == database && bytes <= max_bytes
        });
        Some((database, keys.split_off(..fitting.count().max(1))?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_to_live_is_distrusted_if_the_server_has_paused_around_it() {
        let time = |micros| Value::Array(vec![Value::Int(1_000), Value::Int(micros)]);
        assert!(!is_delayed([&time(0), &time(900)]));
        assert!(is_delayed([&time(0), &time(250_000)]));
        assert!(!is_delayed([&Value::Nil, &Value::Nil]));
    }
}
