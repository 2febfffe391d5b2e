//! The script cache. It is stored in the cluster, because behind a load balancer `SCRIPT LOAD` and `EVALSHA` reach different nodes.
//!
//! Some applications generate a new script for each call, so stored scripts expire when unused, and each token has a quota. A
//! script beyond the quota stays in the memory of its node. Other nodes reply with `NOSCRIPT`, and clients then send its text.

mod copies;
mod quota;

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use bytes::Bytes;
use quorate_node::{Condition, Expiry, WriteCommand};
use quorate_record::{Record, Version};
use quorate_redis::{Command, Eval, Reply, Script, ScriptCommand, internal::TokenId};
use quorate_runtime::now;
use ring::digest;

use self::{
    copies::{Copies, LocalCopy},
    quota::Quota,
};
use super::{
    keyspace, lock,
    store::{Store, retryable, table_key, table_prefix},
};

const TABLE: &str = "scripts";

/// How long a script stays stored after its last use, unless it is permanent: one day.
const TTL_MS: u64 = 86_400_000;

/// How often the expiry of a script in use is extended: every hour.
const RENEW_AFTER_MS: u64 = 3_600_000;

/// How long a node uses its copy of a script without checking that it is still stored.
const TRUSTED_FOR: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct ScriptCache {
    copies: Mutex<Copies>,
    quotas: Mutex<BTreeMap<(TokenId, Source), Quota>>,
}

/// The sender of a [`ScriptCommand`].
#[derive(Clone, Copy)]
pub(super) struct Caller {
    token: TokenId,
    /// Whether the scripts that it loads are permanent.
    may_keep: bool,
}

/// The command that stores a script. Each has its own quota, so that generated `EVAL`s do not crowd out loaded scripts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Eval,
    Load,
}

/// What is left to do for a [`ScriptCommand`].
pub(super) enum Resolved {
    Reply(Reply),
    /// Run this `EVAL` on its key.
    Run(Command),
}

impl Caller {
    /// The id of the token is a part of its hash, which is the same on every node and too short to log in with.
    pub(super) fn new(password: Option<&[u8]>, may_keep: bool) -> Self {
        let hash = password.map(|password| digest::digest(&digest::SHA256, password));
        let start = hash.and_then(|hash| hash.as_ref().first_chunk().copied());
        Self { token: start.map_or(0, TokenId::from_le_bytes), may_keep }
    }
}

impl ScriptCache {
    pub(super) async fn execute(
        &self,
        command: ScriptCommand,
        caller: Caller,
        store: &Store,
    ) -> Resolved {
        let reply = match command {
            ScriptCommand::Eval(eval) => match self.body(&eval, caller, store).await {
                Ok(body) => {
                    let command = eval.with_body_and_token(body, caller.token);
                    if command.keys().next().is_some() {
                        return Resolved::Run(command);
                    }
                    Ok(store.handle.run_script(command).await)
                }
                Err(error) => Err(error),
            },
            ScriptCommand::Load(body) => self.load(body, caller, store).await,
            ScriptCommand::Exists(digests) => self.exist(&digests, caller, store).await,
            ScriptCommand::Flush => {
                let deleted = keyspace::delete_all(vec![table_prefix(TABLE)], store).await;
                *lock(&self.copies) = Copies::default();
                deleted
            }
        };
        Resolved::Reply(reply.unwrap_or_else(|error| error))
    }

    /// The text of the script. One that comes with the command is stored for later use.
    async fn body(&self, eval: &Eval, caller: Caller, store: &Store) -> Result<Bytes, Reply> {
        let source = eval.source();
        let digest = match eval.has_digest() {
            true => parse_digest(source).ok_or(Eval::NOT_FOUND)?,
            false => Script::digest(source),
        };
        let copy = lock(&self.copies).get(&digest);
        if let Some(copy) = copy.filter(|it| now().instant < it.checked_at + TRUSTED_FOR) {
            return Ok(copy.body);
        }
        if let Some(body) = self.find(&digest, caller, store).await? {
            return Ok(body);
        }
        if eval.has_digest() {
            return Err(Eval::NOT_FOUND);
        }
        store.handle.check_script_for(Some(caller.token), source.clone()).await?;
        self.save(&digest, source, caller, Source::Eval, store).await.map(|()| source.clone())
    }

    async fn load(&self, body: Bytes, caller: Caller, store: &Store) -> Result<Reply, Reply> {
        let digest = Script::digest(&body);
        store.handle.check_script_for(Some(caller.token), body.clone()).await?;
        let stored = self.fetch(&digest, store).await?;
        if stored.is_none_or(|it| caller.may_keep && it.expires_ms.is_some()) {
            self.save(&digest, &body, caller, Source::Load, store).await?;
        }
        Ok(Reply::Bulk(digest.into()))
    }

    async fn exist(
        &self,
        digests: &[Bytes],
        caller: Caller,
        store: &Store,
    ) -> Result<Reply, Reply> {
        let mut flags = Vec::new();
        for digest in digests {
            let exists = match parse_digest(digest) {
                Some(digest) => self.find(&digest, caller, store).await?.is_some(),
                None => false,
            };
            flags.push(Reply::Integer(exists.into()));
        }
        Ok(Reply::Array(flags))
    }

    /// Looks a script up in the cluster. If it has expired there or was never stored, this node's copy takes its place.
    async fn find(
        &self,
        digest: &str,
        caller: Caller,
        store: &Store,
    ) -> Result<Option<Bytes>, Reply> {
        let copy = lock(&self.copies).get(digest);
        if let Some(stored) = self.fetch(digest, store).await? {
            return Ok(Some(stored.body));
        }
        let Some(copy) = copy else { return Ok(None) };
        if copy.expires_ms.is_none_or(|ms| ms > unix_ms(store)) {
            // `SCRIPT FLUSH` has deleted it.
            lock(&self.copies).remove(digest);
            return Ok(None);
        }
        self.save(digest, &copy.body, caller, Source::Eval, store).await?;
        Ok(Some(copy.body))
    }

    /// Reads a stored script, and extends its expiry if that is due.
    async fn fetch(&self, digest: &str, store: &Store) -> Result<Option<LocalCopy>, Reply> {
        let found = store.read(table_key(TABLE, digest)).await?.receipt.found;
        let Some(Record { version, expires_ms, value: Some(body) }) = found else {
            return Ok(None);
        };
        // An HTTP client can write any value to the key.
        if Script::digest(&body) != digest {
            return Ok(None);
        }
        let (copy, renewed_ms) =
            (self.keep_copy(digest, &body, expires_ms), unix_ms(store) + TTL_MS);
        if expires_ms.is_some_and(|ms| ms + RENEW_AFTER_MS < renewed_ms) {
            // A failure does not concern this command, and a later one tries again.
            let renewal = expiring_write(digest, &body, Condition::AnyOf(vec![version]));
            if store.write(renewal).await == Ok(true) {
                return Ok(Some(self.keep_copy(digest, &body, Some(renewed_ms))));
            }
        }
        Ok(Some(copy))
    }

    /// Keeps a copy of a script, and stores it if the caller's quota allows.
    async fn save(
        &self,
        digest: &str,
        body: &Bytes,
        caller: Caller,
        source: Source,
        store: &Store,
    ) -> Result<(), Reply> {
        let quota = (caller.token, source);
        while !self.with_quota(quota, |it| it.admit(digest, body.len())) {
            // Scripts expire and are flushed without this node's knowledge.
            match self.with_quota(quota, Quota::next_to_check) {
                Some(old) if store.value(table_key(TABLE, &old)).await == Ok(None) => {
                    self.with_quota(quota, |it| it.release(&old));
                }
                _ => {
                    self.keep_copy(digest, body, Some(0));
                    return Ok(());
                }
            }
        }
        let (write, expires_ms) = match source == Source::Load && caller.may_keep {
            true => (WriteCommand::new(table_key(TABLE, digest), Some(body.clone())), None),
            false => {
                (expiring_write(digest, body, Condition::Absent), Some(unix_ms(store) + TTL_MS))
            }
        };
        store.write(write).await.map_err(retryable)?;
        self.keep_copy(digest, body, expires_ms);
        Ok(())
    }

    fn with_quota<T>(&self, quota: (TokenId, Source), action: impl FnOnce(&mut Quota) -> T) -> T {
        action(lock(&self.quotas).entry(quota).or_default())
    }

    fn keep_copy(&self, digest: &str, body: &[u8], expires_ms: Option<u64>) -> LocalCopy {
        let copy =
            LocalCopy { body: Bytes::copy_from_slice(body), checked_at: now().instant, expires_ms };
        lock(&self.copies).insert(digest, copy.clone());
        copy
    }
}

/// The condition keeps the write from giving an expiry to a script that another client has just loaded.
fn expiring_write(digest: &str, body: &Bytes, condition: Condition<Version>) -> WriteCommand {
    let mut write = WriteCommand::new(table_key(TABLE, digest), Some(body.clone()));
    (write.expiry, write.condition) = (Some(Expiry::AfterMs(TTL_MS)), Some(condition));
    write
}

fn unix_ms(store: &Store) -> u64 {
    store.handle.inspect(|node| node.unix_ms(now()))
}

fn parse_digest(text: &[u8]) -> Option<String> {
    let is_valid = text.len() == 40 && text.iter().all(u8::is_ascii_hexdigit);
    str::from_utf8(text).ok().filter(|_| is_valid).map(str::to_ascii_lowercase)
}
