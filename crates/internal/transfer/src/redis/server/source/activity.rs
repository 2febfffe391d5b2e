//! Signs that clients still use a server. Its reports of changes name neither the database nor the cause, and omit consumer groups.

use std::hash::{DefaultHasher, Hasher};

use redis::{Cmd, Value, cmd};

use super::{ABSENT, Source, cost, pipelines};
use crate::redis::{
    RemoteKey,
    error::Result,
    server::{command, number},
};

/// The reply to `PTTL` for a key that does not expire.
const PERSISTENT: Value = Value::Int(-1);
/// The assumed size of a consumer in the summary of `XPENDING`.
const OWNER_BYTES: u64 = 160;
/// The summary of a group with more owners of pending entries could make a full server evict keys.
const MAX_OWNERS: u64 = 1024;

/// How many keys a server has removed by itself.
#[derive(Clone, Copy, Default)]
pub(in crate::redis) struct Removals {
    /// This includes the fields of hashes. `None` if it is unknown, as on a replica, which gets expiries as deletes.
    expired: Option<u64>,
    pub(in crate::redis) evicted: u64,
    /// Whether keys without a TTL can be evicted too.
    pub(in crate::redis) evicts_any_key: bool,
}

impl Removals {
    pub(in crate::redis) fn since(self, earlier: Self) -> Self {
        Self {
            expired: self
                .expired
                .zip(earlier.expired)
                .and_then(|(now, then)| now.checked_sub(then)),
            evicted: self.evicted.saturating_sub(earlier.evicted),
            ..self
        }
    }

    pub(in crate::redis) fn total(self) -> Option<u64> {
        self.expired.map(|expired| expired + self.evicted)
    }
}

impl Source {
    pub(in crate::redis) fn removals(&mut self) -> Result<Removals> {
        let Some(info) = self.server.info(&["stats", "memory", "replication"])? else {
            return Ok(Removals::default());
        };
        let counters = ["expired_keys", "expired_subkeys", "expired_fields"];
        let is_counted = info.text("expired_keys").is_some() && !info.is_replica();
        let is_volatile =
            info.text("maxmemory_policy").is_some_and(|it| it.starts_with("volatile"));
        Ok(Removals {
            expired: is_counted.then(|| counters.iter().map(|it| info.number(it)).sum()),
            evicted: info.number("evicted_keys"),
            evicts_any_key: info.bytes_until_eviction().is_some() && !is_volatile,
        })
    }

    /// Watches those of the keys that only a client can change, and returns them. No value may be read until
    /// [`end_watch`](Self::end_watch), because that can end the `WATCH` too.
    pub(in crate::redis) fn watch(
        &mut self,
        keys: &[RemoteKey],
        evicts_any_key: bool,
    ) -> Result<Vec<RemoteKey>> {
        let mut watched = Vec::new();
        for (database, keys) in pipelines(keys, self.health.pipeline_bytes()) {
            let commands: Vec<_> = keys.iter().map(|key| command("PTTL", &[&key.name])).collect();
            let ttls = self.server.request(Some(database), &commands)?;
            let mut commands = Vec::new();
            for (key, ttl) in keys.iter().zip(ttls) {
                if ttl == ABSENT || (ttl == PERSISTENT && !evicts_any_key) {
                    commands.push(command("WATCH", &[&key.name]));
                    watched.push(key.clone());
                }
            }
            self.server.request(Some(database), &commands)?;
        }
        Ok(watched)
    }

    /// Whether a watched key has been written.
    pub(in crate::redis) fn end_watch(&mut self) -> Result<bool> {
        Ok(self.server.request(None, &[cmd("MULTI"), cmd("EXEC")])?.last() == Some(&Value::Nil))
    }

    /// A digest of the positions of each stream's groups, and of how many entries each consumer has pending. `None` for a key that has
    /// no stream, or may not be read.
    pub(in crate::redis) fn group_digests(
        &mut self,
        keys: &[RemoteKey],
    ) -> Result<Vec<Option<u64>>> {
        let mut digests = Vec::new();
        for (database, keys) in pipelines(keys, self.health.pipeline_bytes()) {
            let commands: Vec<_> =
                keys.iter().map(|key| command("XINFO", &[b"GROUPS", &key.name])).collect();
            let replies = self.server.request(Some(database), &commands)?;
            // Each command with the index of its key.
            let mut batches: Vec<Vec<(usize, Cmd)>> = Vec::new();
            let mut room = 0;
            for (index, (key, groups)) in keys.iter().zip(&replies).enumerate() {
                let groups = groups.as_sequence().unwrap_or_default();
                for (summary, bytes) in groups.iter().filter_map(|it| pending_summary(key, it)) {
                    if bytes > room {
                        batches.push(Vec::new());
                        room = self.health.pipeline_bytes();
                    }
                    room = room.saturating_sub(bytes);
                    batches.last_mut().expect("a batch has begun").push((index, summary));
                }
            }
            let mut hashers = vec![DefaultHasher::new(); keys.len()];
            for batch in batches {
                let (indexes, commands): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
                for (index, reply) in
                    indexes.into_iter().zip(self.server.request(Some(database), &commands)?)
                {
                    hashers[index].write(format!("{reply:?}").as_bytes());
                }
            }
            for (mut hasher, groups) in hashers.into_iter().zip(&replies) {
                hasher.write(format!("{groups:?}").as_bytes());
                digests.push(groups.as_sequence().map(|_| hasher.finish()));
            }
        }
        Ok(digests)
    }
}

/// The command that lists the owners of a group's pending entries, if it has any, and the memory that it takes. `group` is from
/// `XINFO GROUPS`.
fn pending_summary(key: &RemoteKey, group: &Value) -> Option<(Cmd, u64)> {
    let [_, Value::BulkString(name), _, consumers, _, pending, ..] = group.as_sequence()? else {
        return None;
    };
    let owners = number(consumers)?.min(number(pending)?);
    (1..=MAX_OWNERS)
        .contains(&owners)
        .then(|| (command("XPENDING", &[&key.name, name]), cost(key) + owners * OWNER_BYTES))
}
