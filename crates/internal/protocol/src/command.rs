//! The commands of clients and operators.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_layout::LayoutChange;
use quorate_quorum::Condition;
use quorate_record::{CausalContext, Key, MediaType, NodeId, Version};

use crate::{
    ChangeBatch, MAX_LISTED, PeerRequest, RequestOptions, TransactionCommand, TransactionItem,
    WatchPosition,
};

/// The longest TTL, which is ten years.
pub const MAX_TTL_MS: u64 = 315_360_000_000;

/// A request from a client or an operator. Any command can end in [`Reply::Rejected`](crate::Reply::Rejected).
#[derive(Clone, Debug)]
pub enum Command {
    /// Reads a key.
    Read(ReadCommand),
    /// Writes or deletes a key.
    Write(WriteCommand),
    /// Changes the value of a key atomically.
    Update(UpdateCommand),
    /// Reads and writes several keys atomically.
    Transaction(TransactionCommand),
    /// Reads a key as soon as it has changed.
    Poll(PollCommand),
    /// Lists keys by prefix.
    List(ListCommand),
    /// Returns the next changes of the keys with a prefix.
    Watch(WatchCommand),
    /// Executes a peer request on this replica alone. The reply is [`Reply::Replica`](crate::Reply::Replica).
    Replica(PeerRequest),
    /// Reads a key from one node, without a quorum and without read repair. The reply is
    /// [`Reply::Replica`](crate::Reply::Replica), or [`Reply::Done`](crate::Reply::Done) if the node does not respond.
    InspectReplica {
        /// This node or one of its peers.
        node: NodeId,
        /// The key.
        key: Key,
    },
    /// Finishes a rolling upgrade by raising all nodes to the newest feature level. This cannot be
    /// undone. The reply is [`Reply::Upgrade`](crate::Reply::Upgrade).
    FinishUpgrade,
    /// Starts a layout change. If several changes compete, only one is adopted. The reply is
    /// [`Reply::Layout`](crate::Reply::Layout).
    ChangeLayout(Box<LayoutChange>),
    /// Starts a layout change without the agreement of a majority, for use when most nodes are
    /// permanently lost. If those nodes are in fact still running, the cluster splits in two. The
    /// reply is [`Reply::Layout`](crate::Reply::Layout).
    ForceLayout(Box<LayoutChange>),
    /// Aborts the layout change in progress. The reply is [`Reply::Layout`](crate::Reply::Layout).
    AbortLayoutChange {
        /// The epoch of the change.
        on_epoch: u64,
    },
    /// Refreshes `Node::usages` from all peers. The reply is [`Reply::Done`](crate::Reply::Done).
    CollectUsage,
    /// Starts anti-entropy with every peer that is up and shares keys with this node. The reply is
    /// [`Reply::Comparing`](crate::Reply::Comparing).
    CompareReplicas,
    /// Declares that a node and its data are permanently lost, so that recovering nodes stop waiting for it. The reply is
    /// [`Reply::Done`](crate::Reply::Done).
    DeclareGone(NodeId),
    /// Advances the time from which version timestamps are issued, to recover from clocks that were
    /// far ahead. Send this command to every node. No data is lost, but timestamps stay ahead of
    /// real time until it catches up. The reply is [`Reply::Done`](crate::Reply::Done).
    DeclareTime {
        /// The time that versions have reached, in milliseconds since the Unix epoch.
        time_ms: u64,
    },
    /// Suspends a member that is down, so that the others purge without it. A write that only this member holds is lost. It is
    /// rebuilt from empty when it returns. The reply is [`Reply::Layout`](crate::Reply::Layout).
    ///
    /// With replica groups, this includes the other members that are down in its zone, if no key has two owners there.
    Suspend(NodeId),
    /// Replaces this node's monitoring report of a kind. The reply is [`Reply::Done`](crate::Reply::Done).
    #[doc(hidden)]
    SetReport { kind: u8, report: Bytes },
    /// Collects the reports of all nodes. The reply is [`Reply::Reports`](crate::Reply::Reports).
    #[doc(hidden)]
    CollectReports { kind: u8 },
    /// A command of the connection with the number `subscriber`. `token` identifies its client token, if there are several. The
    /// reply is [`Reply::PubSub`](crate::Reply::PubSub).
    #[doc(hidden)]
    PubSub { subscriber: u64, token: Option<u64>, command: quorate_redis::PubSubCommand },
    /// Changes the scripts in the memory of all nodes. The reply is [`Reply::ScriptsChanged`](crate::Reply::ScriptsChanged).
    #[doc(hidden)]
    ChangeScripts(crate::ScriptChange),
    /// Runs the commands of a Redis client as a transaction. The reply is [`Reply::Redis`](crate::Reply::Redis), or that of a failed
    /// [`Transaction`](Self::Transaction).
    #[doc(hidden)]
    RedisTransaction(RedisTransaction),
    /// Passes the request of a follower to a member, or to this node. The reply is like that of
    /// [`InspectReplica`](Self::InspectReplica).
    #[doc(hidden)]
    ReadHistory { node: Option<NodeId>, request: crate::HistoryRequest },
    /// Waits until the keys of a Redis client's blocking command have something for it. The reply is
    /// [`Reply::Waited`](crate::Reply::Waited), or that of a failed read. The sender ends the wait, or the turn that follows a
    /// release, with `Input::Cancel`.
    #[doc(hidden)]
    Wait(quorate_redis::Wait),
    /// A write that takes effect once, however often it is sent.
    #[doc(hidden)]
    Idempotent(Box<crate::IdempotentCommand>),
}

name_variants! {
    Command: Read, Write, Update, Poll, List, Watch, Replica, FinishUpgrade, ChangeLayout, ForceLayout, AbortLayoutChange,
    CollectUsage, CompareReplicas, DeclareGone, DeclareTime, InspectReplica, Suspend, PubSub, SetReport, CollectReports,
    ChangeScripts, Transaction, RedisTransaction, ReadHistory, Wait, Idempotent,
}

/// See [`Command::RedisTransaction`].
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisTransaction {
    /// The commands. The sender has checked the client's rights for the keys that they name.
    pub operation: std::sync::Arc<quorate_redis::MultiOperation>,
    /// The timeout. The consistency is always atomic.
    pub options: RequestOptions,
}

impl RedisTransaction {
    /// The reply if a limit on keys or on their size is exceeded.
    #[must_use]
    pub const fn too_large() -> crate::Reply {
        crate::reply::aborted(quorate_redis::MultiOperation::TOO_LARGE)
    }
}

/// A read. The reply is [`Reply::Read`](crate::Reply::Read) or [`Reply::ReadFailed`](crate::Reply::ReadFailed).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadCommand {
    /// The key.
    pub key: Key,
    /// Whether to return [all values](crate::ReadReply::siblings) of the key, and their context.
    pub siblings: bool,
    /// What to return for a large collection.
    #[doc(hidden)]
    pub of_root: crate::RootRead,
    /// The consistency and the timeout.
    pub options: RequestOptions,
}

/// A write or a delete. The reply is [`Reply::Written`](crate::Reply::Written),
/// [`Reply::ConditionFailed`](crate::Reply::ConditionFailed) or [`Reply::WriteFailed`](crate::Reply::WriteFailed).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteCommand {
    /// The key.
    pub key: Key,
    /// The new value; `None` deletes the key.
    pub value: Option<Bytes>,
    /// The write takes effect only if the current value meets this condition.
    pub condition: Option<Condition<Version>>,
    /// The write replaces only the values that this context has seen, and keeps the others as
    /// siblings. Without a context, it replaces everything older. A context cannot be combined with
    /// a condition or an expiry.
    pub context: Option<CausalContext>,
    /// When the value expires.
    pub expiry: Option<Expiry>,
    /// The media type of the value.
    pub media_type: Option<MediaType>,
    /// Whether to keep waiting after the quorum is met, until all owners have the write. If that
    /// times out, the receipt lists the owners that have not confirmed it.
    pub wait_for_owners: bool,
    /// Whether the write moves a value from another key, which is then deleted. It may use the reserve of a full node.
    #[doc(hidden)]
    pub is_move: bool,
    /// The consistency and the timeout.
    pub options: RequestOptions,
}

/// An atomic read-modify-write of one key. It is linearizable together with atomic and conditional requests, and is applied at
/// most once. The reply is [`Reply::Updated`](crate::Reply::Updated), [`Reply::NotUpdated`](crate::Reply::NotUpdated),
/// [`Reply::ConditionFailed`](crate::Reply::ConditionFailed) or [`Reply::WriteFailed`](crate::Reply::WriteFailed).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdateCommand {
    /// The key.
    pub key: Key,
    /// The change.
    pub update: Update,
    /// The expiry that the [`Update`] sets; `None` for a value that never expires.
    pub expiry: Option<Expiry>,
    /// The update takes effect only if the current value meets this condition.
    pub condition: Option<Condition<Version>>,
    /// The timeout. The consistency is always atomic.
    pub options: RequestOptions,
}

/// The change that an [`UpdateCommand`] makes. The value gets a new version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    /// Adds a number to a value that is a decimal integer. An absent key counts as 0. The expiry is set only if this creates the key.
    /// The value keeps its media type.
    Add(i64),
    /// Sets the expiry of an existing value, which keeps its media type.
    Expire,
    /// Applies Redis commands. The reply is [`Reply::Redis`](crate::Reply::Redis) unless the round fails. See
    /// [`RedisCall`](crate::RedisCall).
    Redis(Arc<quorate_redis::Operation>),
    /// Adds a number if the sum is within bounds.
    BoundedAdd(crate::BoundedAdd),
    /// Adds a part to a staged collection, and sets its expiry. If the part does not belong there, the condition fails.
    #[doc(hidden)]
    Append(Box<crate::Append>),
}

/// When a value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// After this many milliseconds, counted from the time that a majority of the nodes' clocks agrees on.
    AfterMs(u64),
    /// At this time, in milliseconds since the Unix epoch. It may be in the past.
    AtMs(u64),
    /// At a time that is copied from a stored value, in milliseconds since the Unix epoch. Unlike [`AtMs`](Self::AtMs), it may be
    /// more than ten years ahead, because Redis clients can set such times.
    CopiedAtMs(u64),
}

/// A long poll: a read whose reply is delayed for as long as the key is unchanged. After `wait`, it returns the unchanged key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PollCommand {
    /// The read. Its timeout applies to each attempt.
    pub read: ReadCommand,
    /// The state that the client already knows. [`Condition::AnyOf`] also matches the version of a delete.
    pub known: Condition<Version>,
    /// How long to wait for a change.
    pub wait: Duration,
}

/// A request for one page of keys. The reply is [`Reply::Listed`](crate::Reply::Listed).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListCommand {
    /// The prefix of the keys.
    pub prefix: Bytes,
    /// Continue after this key.
    pub after: Option<Key>,
    /// The maximum number of keys, from 1 to [`MAX_LISTED`].
    pub limit: usize,
    /// The read quorum that a page needs in order to be complete, and the timeout. The default
    /// timeout is at least 20 s.
    pub options: RequestOptions,
}

/// A request for the next changes of a prefix watch. The reply is [`Reply::Changes`](crate::Reply::Changes), which is empty if
/// nothing has changed for a few seconds. `Input::Cancel` ends the wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchCommand {
    /// The prefix of the keys. Internal keys are hidden as in a list.
    pub prefix: Bytes,
    /// Continue after this position. With `None`, the watch starts now, and the reply has only its position.
    pub after: Option<WatchPosition>,
    /// The [`ChangeBatch::stream`] of the previous reply from this node. It saves work and avoids repeated changes.
    pub stream: Option<u64>,
    /// The timeout, which limits the wait for enough nodes when a watch starts or resumes.
    pub options: RequestOptions,
}

impl WatchCommand {
    /// Starts a watch of the keys with this prefix.
    #[must_use]
    pub fn new(prefix: Bytes) -> Self {
        Self { prefix, after: None, stream: None, options: RequestOptions::default() }
    }

    /// Turns this into the request for the changes after `batch`.
    pub fn continue_after(&mut self, batch: &ChangeBatch) {
        self.after = Some(batch.position.clone());
        self.stream = Some(batch.stream);
    }
}

/// The commands that need the operator role, as a pattern. The matches below list every command, so that a new one does not become an
/// operator command by omission.
macro_rules! operator_commands {
    () => {
        Self::Replica(_)
            | Self::InspectReplica { .. }
            | Self::FinishUpgrade
            | Self::ChangeLayout(_)
            | Self::ForceLayout(_)
            | Self::AbortLayoutChange { .. }
            | Self::CollectUsage
            | Self::CompareReplicas
            | Self::DeclareGone(_)
            | Self::DeclareTime { .. }
            | Self::Suspend(_)
            | Self::SetReport { .. }
            | Self::CollectReports { .. }
            | Self::PubSub { .. }
            | Self::ChangeScripts(_)
            | Self::ReadHistory { .. }
    };
}

#[deny(clippy::wildcard_enum_match_arm)]
impl Command {
    /// Returns the request options of a client command, or `None` for an operator command.
    #[must_use]
    pub fn options(&self) -> Option<&RequestOptions> {
        match self {
            Self::Read(read) | Self::Poll(PollCommand { read, .. }) => Some(&read.options),
            Self::Write(write) => Some(&write.options),
            Self::Update(update) => Some(&update.options),
            Self::Transaction(transaction) => Some(&transaction.options),
            Self::RedisTransaction(transaction) => Some(&transaction.options),
            Self::List(list) => Some(&list.options),
            Self::Watch(watch) => Some(&watch.options),
            Self::Idempotent(it) => it.command.options(),
            Self::Wait(_) | operator_commands!() => None,
        }
    }

    /// Like [`options`](Self::options), but mutable.
    pub fn options_mut(&mut self) -> Option<&mut RequestOptions> {
        match self {
            Self::Read(read) | Self::Poll(PollCommand { read, .. }) => Some(&mut read.options),
            Self::Write(write) => Some(&mut write.options),
            Self::Update(update) => Some(&mut update.options),
            Self::Transaction(transaction) => Some(&mut transaction.options),
            Self::RedisTransaction(transaction) => Some(&mut transaction.options),
            Self::List(list) => Some(&mut list.options),
            Self::Watch(watch) => Some(&mut watch.options),
            Self::Idempotent(it) => it.command.options_mut(),
            Self::Wait(_) | operator_commands!() => None,
        }
    }

    /// The data that the command accesses. Drivers use it to check permissions and to prefetch
    /// index entries.
    #[must_use]
    pub fn scope(&self) -> Scope<'_> {
        match self {
            Self::Read(read) | Self::Poll(PollCommand { read, .. }) => Scope::ReadKey(&read.key),
            Self::Write(write) => Scope::WriteKey(&write.key),
            Self::Update(update) => Scope::WriteKey(&update.key),
            Self::Transaction(transaction) => Scope::Items(&transaction.items),
            Self::RedisTransaction(_) | Self::Wait(_) => Scope::AnyKey,
            Self::List(list) => Scope::ReadPrefix(&list.prefix),
            Self::Watch(watch) => Scope::ReadPrefix(&watch.prefix),
            Self::Idempotent(it) => it.command.scope(),
            operator_commands!() => Scope::Cluster,
        }
    }
}

/// The data that a [`Command`] accesses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope<'a> {
    /// The command reads one key.
    ReadKey(&'a Key),
    /// The command writes one key.
    WriteKey(&'a Key),
    /// The command reads the keys of these items, and [writes](TransactionItem::is_write) some.
    Items(&'a [TransactionItem]),
    /// The command may read and write any key.
    #[doc(hidden)]
    AnyKey,
    /// The command reads all keys with this prefix.
    ReadPrefix(&'a [u8]),
    /// The command administers the cluster, or accesses a replica directly.
    Cluster,
}

impl ReadCommand {
    /// A read with the default options.
    #[must_use]
    pub fn new(key: Key) -> Self {
        Self {
            key,
            siblings: false,
            of_root: Default::default(),
            options: RequestOptions::default(),
        }
    }
}

impl WriteCommand {
    /// An unconditional write with the default options; a delete if `value` is `None`.
    #[must_use]
    pub fn new(key: Key, value: Option<Bytes>) -> Self {
        Self {
            key,
            value,
            condition: None,
            context: None,
            expiry: None,
            media_type: None,
            wait_for_owners: false,
            is_move: false,
            options: RequestOptions::default(),
        }
    }
}

impl UpdateCommand {
    /// Adds `by` to a counter, with the default options.
    #[must_use]
    pub fn add(key: Key, by: i64) -> Self {
        Self { update: Update::Add(by), ..Self::expire(key, None) }
    }

    /// Adds to a counter within bounds, with the default options.
    #[must_use]
    pub fn add_within(key: Key, add: crate::BoundedAdd) -> Self {
        Self { update: add.into(), ..Self::expire(key, None) }
    }

    /// Sets or removes the expiry of a value, with the default options.
    #[must_use]
    pub fn expire(key: Key, expiry: Option<Expiry>) -> Self {
        let options = RequestOptions::default();
        Self { key, update: Update::Expire, expiry, condition: None, options }
    }

    /// Adds a part to the collection under a staging key.
    #[doc(hidden)]
    #[must_use]
    pub fn append(key: Key, append: crate::Append) -> Self {
        let expiry = Expiry::AfterMs(crate::STAGING_TTL.as_secs() * 1_000);
        Self { update: Update::Append(append.into()), ..Self::expire(key, Some(expiry)) }
    }
}

impl PollCommand {
    /// Waits up to `wait` until the key no longer matches `known`.
    #[must_use]
    pub const fn new(read: ReadCommand, known: Condition<Version>, wait: Duration) -> Self {
        Self { read, known, wait }
    }
}

impl ListCommand {
    /// The first page of the keys with this prefix.
    #[must_use]
    pub fn new(prefix: Bytes) -> Self {
        Self { prefix, after: None, limit: MAX_LISTED, options: RequestOptions::default() }
    }
}
