//! The node's commands, with their failures as Redis errors.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use quorate_config::DEFAULT_TIMEOUT;
use quorate_listener::RequestTimes;
use quorate_node::{
    Command, Consistency, KeyList, ListCommand, Node, ReadCommand, ReadReply, RedisCall,
    Reply as NodeReply, RequestOptions, WriteCommand,
    internal::{RootRead, Sender},
};
use quorate_record::{Key, RESERVED_PREFIX};
use quorate_redis::{Command as RedisCommand, Deadline, Reply, Watch, is_large_built_reply};
use quorate_runtime::{Handle, Principal, Stopped, now};

/// The number of watched keys that are read at a time.
const WATCHES_AT_ONCE: usize = 64;

/// Executes commands with full rights, after the session has checked the client's.
#[derive(Clone)]
pub(super) struct Store {
    pub(super) handle: Handle,
    pub(super) times: Arc<RequestTimes>,
    pub(super) max_value_bytes: usize,
    /// Its sender is the client whose share of the node the commands use.
    principal: Principal,
}

impl Store {
    pub(super) fn new(handle: Handle, times: Arc<RequestTimes>) -> Self {
        let max_value_bytes = handle.inspect(|node| node.rules().settings().max_value_bytes);
        Self { handle, times, max_value_bytes, principal: Principal::client() }
    }

    /// The current deadline of a command. This locks the node.
    pub(super) fn deadline(&self, has_script: bool) -> Deadline {
        self.handle.inspect(|node| node.redis_deadline(DEFAULT_TIMEOUT, has_script))
    }

    /// Whether there is memory for replies that commands have built outside the node, from a value of this size.
    pub(super) fn has_room_for(
        &self,
        commands: &[RedisCommand],
        replies: &[Reply],
        value_bytes: usize,
    ) -> bool {
        !is_large_built_reply(commands, replies.iter().map(Reply::size_bytes).sum(), value_bytes)
            || self.handle.inspect(Node::has_room_for_replies)
    }

    /// A copy whose commands use this client's share of the node.
    pub(super) fn for_sender(&self, sender: Sender) -> Self {
        let mut store = self.clone();
        store.principal.sender = sender;
        store
    }

    /// Reads the states of keys for `WATCH`, in order.
    pub(super) async fn watch_all(
        &self,
        sender: Sender,
        keys: Vec<Key>,
    ) -> Result<Vec<Watch>, Reply> {
        let store = self.for_sender(sender);
        stream::iter(keys).map(|key| store.watch(key)).buffered(WATCHES_AT_ONCE).try_collect().await
    }

    pub(super) async fn watch(&self, key: Key) -> Result<Watch, Reply> {
        let since_ms = self.handle.inspect(|node| node.oldest_new_version_ms(now()));
        let mut read = self.read(key.clone()).await?;
        if read.receipt.found.is_none() {
            // A read replaces an expired value with a tombstone, which only the next read returns.
            read = self.read(key).await?;
        }
        Ok(read.watch(since_ms))
    }

    /// Executes a command for one key with atomic consistency. Fails only if the node has stopped.
    pub(super) async fn run_atomic(&self, mut command: Command) -> Result<NodeReply, Reply> {
        *command.options_mut().expect("it is a client's command") = options(Consistency::Atomic);
        let is_read = matches!(command, Command::Read(_));
        self.handle.execute(&self.principal, command).await.map_err(|Stopped| {
            if is_read { Reply::error("TRYAGAIN", Stopped) } else { Reply::indeterminate(Stopped) }
        })
    }

    /// Reads a key atomically. A large collection is returned as its root.
    pub(super) async fn read(&self, key: Key) -> Result<ReadReply, Reply> {
        let mut read = ReadCommand::new(key);
        read.of_root = RootRead::Stored;
        match self.run_atomic(Command::Read(read)).await? {
            NodeReply::Read(read) => Ok(read),
            failure => Err(RedisCall::error(&failure)),
        }
    }

    pub(super) async fn value(&self, key: Key) -> Result<Option<Bytes>, Reply> {
        Ok(self.read(key).await?.receipt.found.and_then(|record| record.value))
    }

    /// Writes a key atomically. Returns whether its condition has held.
    pub(super) async fn write(&self, write: WriteCommand) -> Result<bool, Reply> {
        match self.run_atomic(Command::Write(write)).await? {
            NodeReply::Written(_) => Ok(true),
            NodeReply::ConditionFailed { .. } => Ok(false),
            failure => Err(RedisCall::error(&failure)),
        }
    }

    /// Lists a page of keys that includes every acknowledged write.
    pub(super) async fn list(
        &self,
        prefix: &Bytes,
        after: Option<Key>,
        limit: usize,
    ) -> Result<KeyList, Reply> {
        let mut list = ListCommand::new(prefix.clone());
        list.after = after;
        list.limit = limit;
        list.options = options(Consistency::Quorum);
        match self.handle.execute(&self.principal, Command::List(list)).await {
            Ok(NodeReply::Listed(page)) if page.is_complete => Ok(page),
            Ok(NodeReply::Listed(page)) => {
                let code = if page.is_overloaded { "TRYAGAIN" } else { "CLUSTERDOWN" };
                Err(Reply::error(code, "too few replicas of some keys have responded"))
            }
            Ok(failure) => Err(RedisCall::error(&failure)),
            Err(Stopped) => Err(Reply::error("TRYAGAIN", Stopped)),
        }
    }
}

/// The prefix of the keys of one of the listener's own tables.
pub(super) fn table_prefix(table: &str) -> Bytes {
    [RESERVED_PREFIX, table.as_bytes(), b"/"].concat().into()
}

pub(super) fn table_key(table: &str, name: &str) -> Key {
    Key::new([&table_prefix(table)[..], name.as_bytes()].concat()).expect("the names are short")
}

pub(super) fn options(consistency: Consistency) -> RequestOptions {
    RequestOptions {
        consistency: Some(consistency),
        needs_ready_cluster: true,
        ..RequestOptions::default()
    }
}
