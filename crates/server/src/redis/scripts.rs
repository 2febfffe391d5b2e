//! The script cache. It is stored in the cluster, because behind a load balancer `SCRIPT LOAD` and `EVALSHA` reach different nodes.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_node::{Condition, Expiry, WriteCommand};
use quorate_redis::{Command, Eval, Reply, Script, ScriptCommand};
use quorate_runtime::now;

use super::{
    keyspace,
    store::{Store, retryable, table_key, table_prefix},
};

const TABLE: &str = "scripts";

/// How long a script stays stored, unless `SCRIPT LOAD` has stored it: one day. Some applications generate a new script for each
/// call.
const TTL_MS: u64 = 86_400_000;

/// How long a node uses its copy of a script without checking that it is still stored.
const TRUSTED_FOR: Duration = Duration::from_secs(1);

/// The size of a node's copies at which they are all dropped.
const MAX_COPIED_BYTES: usize = 16 << 20;

/// The stored scripts that this node has used recently.
#[derive(Default)]
pub(super) struct ScriptCache(Mutex<Copies>);

#[derive(Default)]
struct Copies {
    /// Each script by its digest, with the time at which it was found in the cluster.
    scripts: BTreeMap<String, (Bytes, Instant)>,
    bytes: usize,
}

/// What is left to do for a [`ScriptCommand`].
pub(super) enum Resolved {
    Reply(Reply),
    /// Run this `EVAL` on its key.
    Run(Command),
}

impl ScriptCache {
    /// With `may_keep`, a script that is loaded never expires.
    pub(super) async fn execute(
        &self,
        command: ScriptCommand,
        may_keep: bool,
        store: &Store,
    ) -> Resolved {
        let reply = match command {
            ScriptCommand::Eval(eval) => match self.body(&eval, store).await {
                Ok(body) => {
                    let command = eval.with_body(body);
                    if command.keys().next().is_some() {
                        return Resolved::Run(command);
                    }
                    Ok(store.handle.run_script(command).await)
                }
                Err(error) => Err(error),
            },
            ScriptCommand::Load(body) => {
                let digest = Script::digest(&body);
                let saved = self.save(digest.clone(), body, may_keep, store).await;
                saved.map(|()| Reply::Bulk(digest.into()))
            }
            ScriptCommand::Exists(digests) => self.exist(&digests, store).await,
            ScriptCommand::Flush => {
                let deleted = keyspace::delete_all(vec![table_prefix(TABLE)], store).await;
                *self.lock() = Copies::default();
                deleted
            }
        };
        Resolved::Reply(reply.unwrap_or_else(|error| error))
    }

    /// The text of the script. One that comes with the command is stored for later use.
    async fn body(&self, eval: &Eval, store: &Store) -> Result<Bytes, Reply> {
        let source = eval.source();
        let digest = match eval.has_digest() {
            true => parse_digest(source).ok_or(Eval::NOT_FOUND)?,
            false => Script::digest(source),
        };
        if let Some(body) = self.copy(&digest) {
            return Ok(body);
        }
        match self.fetch(digest.clone(), store).await? {
            Some(body) => Ok(body),
            None if eval.has_digest() => Err(Eval::NOT_FOUND),
            None => self.save(digest, source.clone(), false, store).await.map(|()| source.clone()),
        }
    }

    async fn exist(&self, digests: &[Bytes], store: &Store) -> Result<Reply, Reply> {
        let mut flags = Vec::new();
        for digest in digests {
            let exists = match parse_digest(digest) {
                Some(digest) => self.fetch(digest, store).await?.is_some(),
                None => false,
            };
            flags.push(Reply::Integer(exists.into()));
        }
        Ok(Reply::Array(flags))
    }

    async fn fetch(&self, digest: String, store: &Store) -> Result<Option<Bytes>, Reply> {
        // An HTTP client can write any value to the key.
        let body = store.value(table_key(TABLE, &digest)).await?;
        let body = body.filter(|body| Script::digest(body) == digest);
        Ok(body.inspect(|body| self.keep_copy(digest, body)))
    }

    async fn save(
        &self,
        digest: String,
        body: Bytes,
        is_permanent: bool,
        store: &Store,
    ) -> Result<(), Reply> {
        store.handle.check_script(body.clone()).await?;
        let mut write = WriteCommand::new(table_key(TABLE, &digest), Some(body.clone()));
        if !is_permanent {
            // The condition keeps this from giving an expiry to a script that another client has just loaded.
            (write.expiry, write.condition) =
                (Some(Expiry::AfterMs(TTL_MS)), Some(Condition::Absent));
        }
        store.write(write).await.map_err(retryable)?;
        self.keep_copy(digest, &body);
        Ok(())
    }

    fn copy(&self, digest: &str) -> Option<Bytes> {
        let (body, found_at) = self.lock().scripts.get(digest)?.clone();
        (now().instant < found_at + TRUSTED_FOR).then_some(body)
    }

    fn keep_copy(&self, digest: String, body: &[u8]) {
        let mut copies = self.lock();
        if copies.bytes > MAX_COPIED_BYTES {
            *copies = Copies::default();
        }
        let bytes = size_of::<(String, Bytes, Instant)>() + digest.len() + body.len();
        let copy = (Bytes::copy_from_slice(body), now().instant);
        if copies.scripts.insert(digest, copy).is_none() {
            copies.bytes += bytes;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Copies> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn parse_digest(text: &[u8]) -> Option<String> {
    let is_valid = text.len() == 40 && text.iter().all(u8::is_ascii_hexdigit);
    str::from_utf8(text).ok().filter(|_| is_valid).map(str::to_ascii_lowercase)
}
