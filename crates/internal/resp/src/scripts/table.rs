//! The scripts that are stored as keys.
//!
//! Some applications generate a new script for each call, so stored scripts expire when unused, and each token has a quota.
//!
//! Scripts from `SCRIPT LOAD` do not expire. Once a token has used up its quota, its further scripts are kept only in memory. Evicting
//! a stored script instead could remove one that another node uses.
//!
//! A node that cannot store a script sends it to its peers, which keep it in memory. They need it because redis-py reloads a missing
//! script only once.

use std::{collections::BTreeMap, sync::Mutex};

use bytes::Bytes;
use quorate_node::{
    Command, Condition, Consistency, Expiry, ReadCommand, Reply as NodeReply, WriteCommand,
};
use quorate_record::{Record, Version};
use quorate_redis::{Reply, Script, TokenId};
use quorate_runtime::{Principal, now};

use super::{Caller, Source, copies::Stored, quota::Quota};
use crate::{
    keyspace, lock,
    store::{Store, table_key, table_prefix},
};

const TABLE: &str = "scripts";

/// How long a script stays stored after its last use, unless it is permanent: one day.
const TTL_MS: u64 = 86_400_000;

/// How often the expiry of a script in use is extended: every hour.
const RENEW_AFTER_MS: u64 = 3_600_000;

pub(super) struct Table {
    store: Store,
    quotas: Mutex<BTreeMap<QuotaId, Quota>>,
}

/// `SCRIPT LOAD` has its own quota, so that generated `EVAL`s do not crowd out loaded scripts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct QuotaId {
    token: TokenId,
    is_for_load: bool,
}

impl Table {
    pub(super) fn new(store: Store) -> Self {
        Self { store, quotas: Mutex::default() }
    }

    /// Reads a script atomically, and extends its expiry if that is due.
    pub(super) async fn read(&self, digest: &str) -> Result<Option<(Bytes, Stored)>, Reply> {
        let found = self.store.read(table_key(TABLE, digest)).await?.receipt.found;
        let Some(record) = found else { return Ok(None) };
        let Some((body, mut stored)) = script_in(&record, digest) else { return Ok(None) };
        let renewed_ms = self.unix_ms() + TTL_MS;
        if !stored.lasts_beyond(renewed_ms - RENEW_AFTER_MS) {
            // A failure does not concern this command, and a later one tries again.
            let renewal = expiring_write(digest, &body, Condition::AnyOf(vec![record.version]));
            if self.store.write(renewal).await == Ok(true) {
                stored = Stored::UntilMs(renewed_ms);
            }
        }
        Ok(Some((body, stored)))
    }

    /// Reads a script from the first owner that responds.
    pub(super) async fn read_any_replica(&self, digest: &str) -> Option<(Bytes, Stored)> {
        let mut read = ReadCommand::new(table_key(TABLE, digest));
        read.options.consistency = Some(Consistency::Eventual);
        read.options.sloppy = Some(false);
        match self.store.handle.execute(&Principal::client(), Command::Read(read)).await {
            Ok(NodeReply::Read(read)) => script_in(&read.receipt.found?, digest),
            _ => None,
        }
    }

    /// Stores a script if the caller's quota allows.
    pub(super) async fn save(
        &self,
        digest: &str,
        body: &Bytes,
        caller: Caller,
        source: Source,
    ) -> Result<Stored, Reply> {
        let quota = QuotaId { token: caller.token, is_for_load: source == Source::Load };
        while !self.with_quota(quota, |it| it.admit(digest, body.len())) {
            // Scripts expire and are flushed without this node's knowledge.
            let Some(old) = self.with_quota(quota, Quota::next_to_check) else {
                return Ok(Stored::No);
            };
            if self.store.value(table_key(TABLE, &old)).await?.is_some() {
                return Ok(Stored::No);
            }
            self.with_quota(quota, |it| it.release(&old));
        }
        let (write, stored) = if caller.keeps(source) {
            (WriteCommand::new(table_key(TABLE, digest), Some(body.clone())), Stored::Permanently)
        } else {
            (
                expiring_write(digest, body, Condition::Absent),
                Stored::UntilMs(self.unix_ms() + TTL_MS),
            )
        };
        self.store.write(write).await.map(|_| stored)
    }

    pub(super) async fn delete_all(&self) -> Result<Reply, Reply> {
        keyspace::delete_all(vec![table_prefix(TABLE)], &self.store).await
    }

    pub(super) fn unix_ms(&self) -> u64 {
        self.store.handle.inspect(|node| node.unix_ms(now()))
    }

    fn with_quota<T>(&self, quota: QuotaId, action: impl FnOnce(&mut Quota) -> T) -> T {
        action(lock(&self.quotas).entry(quota).or_default())
    }
}

/// The script in a record, unless an HTTP client has written something else to its key.
fn script_in(record: &Record, digest: &str) -> Option<(Bytes, Stored)> {
    let body = record.value.clone().filter(|body| Script::digest(body) == digest)?;
    Some((body, record.expires_ms.map_or(Stored::Permanently, Stored::UntilMs)))
}

/// The condition keeps the write from giving an expiry to a script that another client has just loaded.
fn expiring_write(digest: &str, body: &Bytes, condition: Condition<Version>) -> WriteCommand {
    let mut write = WriteCommand::new(table_key(TABLE, digest), Some(body.clone()));
    write.expiry = Some(Expiry::AfterMs(TTL_MS));
    write.condition = Some(condition);
    write
}
