//! The script cache. It belongs to the cluster, because behind a load balancer `SCRIPT LOAD` and `EVALSHA` reach different nodes.
//!
//! Scripts are [stored](table) as keys, but no command except `SCRIPT FLUSH` depends on those keys. A node runs its own
//! [copy](copies) of a script, and passes one that it cannot store to the memory of its peers. If it finds a script nowhere, it
//! replies with `NOSCRIPT`, and clients then send the text.

mod copies;
mod quota;
mod table;

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use quorate_node::{Command as NodeCommand, Reply as NodeReply, internal::ScriptChange};
use quorate_redis::{Command, Eval, Reply, Script, ScriptCommand, TokenId};
use quorate_runtime::{Principal, now};
use tokio::{task::JoinHandle, time::timeout};

use self::{
    copies::{Copies, Stored},
    table::Table,
};
use super::{lock, store::Store};

/// How long a command waits for the stored script before it continues without it.
const TABLE_TIMEOUT: Duration = Duration::from_millis(200);

/// The number of scripts that `SCRIPT EXISTS` looks up at a time.
const AT_ONCE: usize = 64;

pub(super) struct ScriptCache {
    store: Store,
    table: Table,
    copies: Mutex<Copies>,
}

/// The sender of a [`ScriptCommand`].
#[derive(Clone, Copy)]
pub(super) struct Caller {
    token: TokenId,
    /// Whether the scripts that it loads are permanent.
    may_keep: bool,
}

/// How a command has named its script.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Eval,
    Load,
    Digest,
}

/// What is left to do for a [`ScriptCommand`].
pub(super) enum Resolved {
    Reply(Reply),
    /// Reject the command, and with it its transaction.
    Reject(Reply),
    /// Run this `EVAL` on its keys.
    Run(Command),
}

/// Too few owners have responded to tell whether a script is stored.
struct Unavailable;

impl Caller {
    pub(super) const fn new(token: TokenId, may_keep: bool) -> Self {
        Self { token, may_keep }
    }

    /// Whether its command stores a script permanently.
    fn keeps(self, source: Source) -> bool {
        self.may_keep && source == Source::Load
    }
}

impl ScriptCache {
    pub(super) fn new(store: Store, max_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            table: Table::new(store.clone()),
            store,
            copies: Mutex::new(Copies::new(max_bytes)),
        })
    }

    pub(super) async fn execute(
        self: &Arc<Self>,
        command: ScriptCommand,
        caller: Caller,
    ) -> Resolved {
        Resolved::Reply(match command {
            ScriptCommand::Eval(eval) => return self.eval(eval, caller).await,
            ScriptCommand::Load(body) => {
                let digest = Script::digest(&body);
                let added = self.add(&digest, &body, caller, Source::Load).await;
                added.map_or_else(|error| error, |()| Reply::Bulk(digest.into()))
            }
            ScriptCommand::Exists(digests) => {
                let flags = stream::iter(digests).map(|digest| self.exists(digest, caller));
                let flags = flags.buffered(AT_ONCE).map(|exists| Reply::Integer(exists.into()));
                Reply::Array(flags.collect().await)
            }
            ScriptCommand::Flush => {
                let reply = self.table.delete_all().await.unwrap_or_else(|error| error);
                if !reply.is_retryable() {
                    self.broadcast(ScriptChange::Flush).await;
                }
                reply
            }
        })
    }

    async fn eval(self: &Arc<Self>, eval: Eval, caller: Caller) -> Resolved {
        let body = if eval.has_digest() {
            match self.find(eval.source(), caller).await {
                Ok(Some(body)) => body,
                Ok(None) => return Resolved::Reply(Eval::NOT_FOUND),
                // The client may have loaded the script, and then does not expect a transaction to run without it.
                Err(Unavailable) => return Resolved::Reject(Eval::NOT_FOUND),
            }
        } else {
            match self.remember(eval.source(), caller).await {
                Ok(body) => body,
                Err(error) => return Resolved::Reply(error),
            }
        };
        Resolved::Run(eval.with_body_and_token(body, caller.token))
    }

    /// Adds the script of an `EVAL` if it is new to this node. Returns its text.
    async fn remember(self: &Arc<Self>, body: &Bytes, caller: Caller) -> Result<Bytes, Reply> {
        let digest = Script::digest(body);
        let Some(copy) = self.copies_with(&digest).start_run(&digest, now().instant) else {
            return self.add(&digest, body, caller, Source::Eval).await.map(|()| body.clone());
        };
        if copy.needs_check {
            self.start_check(digest, caller, Source::Eval);
        }
        Ok(copy.body)
    }

    /// The text of the script that an `EVALSHA` names.
    async fn find(
        self: &Arc<Self>,
        digest: &[u8],
        caller: Caller,
    ) -> Result<Option<Bytes>, Unavailable> {
        let Some(digest) = parse_digest(digest) else { return Ok(None) };
        let Some(copy) = self.copies_with(&digest).start_run(&digest, now().instant) else {
            return self.look_up(&digest).await;
        };
        if copy.needs_check {
            let check = self.start_check(digest.clone(), caller, Source::Digest);
            // The check may find that this node has missed a flush. If the previous one has failed, waiting is likely in vain.
            if copy.is_confirmed && timeout(TABLE_TIMEOUT, check).await.is_ok() {
                return Ok(lock(&self.copies).get(&digest).map(|(body, _)| body));
            }
        }
        Ok(Some(copy.body))
    }

    async fn exists(self: &Arc<Self>, digest: Bytes, caller: Caller) -> bool {
        let Some(digest) = parse_digest(&digest) else { return false };
        if self.copies_with(&digest).get(&digest).is_none() {
            return matches!(self.look_up(&digest).await, Ok(Some(_)));
        }
        self.distribute(&digest, caller, Source::Digest).await;
        lock(&self.copies).get(&digest).is_some()
    }

    async fn add(
        self: &Arc<Self>,
        digest: &str,
        body: &Bytes,
        caller: Caller,
        source: Source,
    ) -> Result<(), Reply> {
        self.store.handle.check_script_for(Some(caller.token), body.clone()).await?;
        self.copies_with(digest).insert(digest, body, Stored::No, now().instant);
        self.distribute(digest, caller, source).await;
        Ok(())
    }

    /// Makes a script of which this node has a copy available to the other nodes: stored if possible, and else in their memory.
    async fn distribute(self: &Arc<Self>, digest: &str, caller: Caller, source: Source) {
        let mut check = self.start_check(digest.to_owned(), caller, source);
        let is_running = match timeout(TABLE_TIMEOUT, &mut check).await {
            Ok(Ok(Ok(()))) => return,
            failure => failure.is_err(),
        };
        let Some((body, _)) = lock(&self.copies).get(digest) else { return };
        if !self.broadcast(ScriptChange::Add(body)).await && is_running {
            let _ = check.await; // a node with an earlier release finds only stored scripts
        }
    }

    /// Reads a script of which this node has no copy. The digest proves its text, so one replica is enough to find it.
    async fn look_up(&self, digest: &str) -> Result<Option<Bytes>, Unavailable> {
        let found = match timeout(TABLE_TIMEOUT, self.table.read(digest)).await {
            Ok(Ok(found)) => found,
            _ => Some(self.table.read_any_replica(digest).await.ok_or(Unavailable)?),
        };
        Ok(found.map(|(body, stored)| {
            lock(&self.copies).insert(digest, &body, stored, now().instant);
            body
        }))
    }

    /// Runs [`check`](Self::check) to its end, whether or not the command waits for it.
    fn start_check(
        self: &Arc<Self>,
        digest: String,
        caller: Caller,
        source: Source,
    ) -> JoinHandle<Result<(), Reply>> {
        let cache = Arc::clone(self);
        tokio::spawn(async move { cache.check(&digest, caller, source).await })
    }

    /// Compares a copy with the stored script. Stores the script if it is missing, unless `SCRIPT FLUSH` has deleted it.
    async fn check(&self, digest: &str, caller: Caller, source: Source) -> Result<(), Reply> {
        let found = self.table.read(digest).await?.map(|(_, stored)| stored);
        let Some((body, expected)) = self.copies_with(digest).get(digest) else { return Ok(()) };
        let stored = match found {
            Some(stored) if !caller.keeps(source) || stored == Stored::Permanently => stored,
            None if source == Source::Digest && expected.lasts_beyond(self.table.unix_ms()) => {
                lock(&self.copies).remove(digest);
                return Ok(());
            }
            _ => self.table.save(digest, &body, caller, source).await?,
        };
        lock(&self.copies).confirm(digest, stored);
        Ok(())
    }

    /// This node's copies, after the latest flush, and with the script if a peer has passed it on.
    fn copies_with(&self, digest: &str) -> MutexGuard<'_, Copies> {
        let (flushes, shared) = self.store.handle.inspect(|node| {
            (node.shared_scripts().flushes(), node.shared_scripts().get(digest).cloned())
        });
        let mut copies = lock(&self.copies);
        copies.note_flushes(flushes);
        if let Some(body) = shared.filter(|_| copies.get(digest).is_none()) {
            copies.insert(digest, &body, Stored::No, now().instant);
        }
        copies
    }

    /// Returns `false` if a node has a release that does not support this.
    async fn broadcast(&self, change: ScriptChange) -> bool {
        let reply =
            self.store.handle.execute(&Principal::operator(), NodeCommand::ChangeScripts(change));
        matches!(reply.await, Ok(NodeReply::ScriptsChanged { is_supported: true }))
    }
}

fn parse_digest(text: &[u8]) -> Option<String> {
    let is_valid = text.len() == 40 && text.iter().all(u8::is_ascii_hexdigit);
    str::from_utf8(text).ok().filter(|_| is_valid).map(str::to_ascii_lowercase)
}
