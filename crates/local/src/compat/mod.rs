//! APIs kept for compatibility with earlier releases, which had two families of store requests.
//! Nothing outside this directory depends on them.

#![expect(deprecated, reason = "this module defines the deprecated items")]

use quorate_node::{
    ExtensionStoreReply, ExtensionStoreRequest, Node, NodeOptions, Now, PutOutcome, StoreReply,
    StoreRequest, StoreResult,
};
use quorate_record::{Key, NodeId, Version};
use quorate_ring::Ring;

use crate::{Local, Opened};

/// A reply of the store or of the hint queue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[deprecated = "use `StoreResult`"]
pub enum LocalReply {
    /// The reply to a [`StoreRequest`].
    Store(StoreReply),
    /// The reply to an [`ExtensionStoreRequest`].
    Extension(ExtensionStoreReply),
}

/// A flag in the id of a write, set if its reply must be [`StoreReply::Persisted`].
const PERSISTS: u64 = 1 << 63;

/// A flag in the id of a write, set if its reply must be [`ExtensionStoreReply::Applied`].
const EXTENDS: u64 = 1 << 62;

impl Local {
    /// Executes a store request, like [`DataDir::execute`](crate::DataDir::execute). If the request
    /// completes asynchronously, its reply is returned by [`take_replies`](Self::take_replies).
    #[must_use]
    #[deprecated = "use `DataDir::execute`"]
    pub fn submit(&self, id: u64, request: StoreRequest) -> Option<StoreReply> {
        let id = if matches!(request, StoreRequest::Apply { .. }) { id } else { id | PERSISTS };
        Some(match self.execute(id, request.into())? {
            StoreResult::Written(outcome) => write_reply(id, outcome),
            StoreResult::Read(response) => {
                StoreReply::Read(response.try_into().expect("a read has a former response"))
            }
            StoreResult::Counted(count) => StoreReply::Counted(count),
            StoreResult::Purged { next } => StoreReply::Dropped { next },
            StoreResult::Hint(hint) => StoreReply::Hint(hint.map(|it| it.map(|hint| *hint))),
            StoreResult::Hints(hints) => StoreReply::Hints(hints),
            other => unreachable!("no store request ends in {other:?}"),
        })
    }

    /// Executes an extension store request, like [`submit`](Self::submit). If the request completes
    /// asynchronously, its reply is returned only by [`take_all_replies`](Self::take_all_replies).
    /// Requests that do not concern the store, such as `KeepLevels`, are ignored.
    #[must_use]
    #[deprecated = "use `DataDir::execute`"]
    pub fn submit_extension(
        &self,
        id: u64,
        request: ExtensionStoreRequest,
    ) -> Option<ExtensionStoreReply> {
        Some(match self.execute(id | EXTENDS, request.into())? {
            StoreResult::Written(outcome) => ExtensionStoreReply::Applied(outcome),
            StoreResult::Counted(count) => ExtensionStoreReply::Counted(count),
            StoreResult::Purged { next } => ExtensionStoreReply::Purged { next },
            StoreResult::Promises(promises) => ExtensionStoreReply::Promises(promises),
            StoreResult::PromiseTable(table) => ExtensionStoreReply::PromiseTable(table),
            StoreResult::Keys(keys) => ExtensionStoreReply::Keys(keys),
            other => unreachable!("no extension request ends in {other:?}"),
        })
    }

    /// Removes a hint that is no longer needed.
    #[deprecated = "use `DataDir::execute`"]
    pub fn forget_hint(&self, target: NodeId, key: &Key, version: &Version) {
        self.hints.remove(target, key, *version);
    }

    /// Takes the replies that are ready. Replies to extension requests are discarded.
    #[must_use]
    #[deprecated = "use `DataDir::completions`"]
    pub fn take_replies(&self) -> Vec<(u64, StoreReply)> {
        let of_store = |(id, reply)| match reply {
            LocalReply::Store(reply) => Some((id, reply)),
            LocalReply::Extension(_) => None,
        };
        self.take_all_replies().into_iter().filter_map(of_store).collect()
    }

    /// Takes all replies that are ready.
    #[must_use]
    #[deprecated = "use `DataDir::completions`"]
    pub fn take_all_replies(&self) -> Vec<(u64, LocalReply)> {
        let reply = |(id, outcome)| {
            let reply = match id & EXTENDS {
                0 => LocalReply::Store(write_reply(id, outcome)),
                _ => LocalReply::Extension(ExtensionStoreReply::Applied(outcome)),
            };
            (id & !(PERSISTS | EXTENDS), reply)
        };
        self.completions(&|_| {}).map(reply).collect()
    }
}

fn write_reply(id: u64, outcome: PutOutcome) -> StoreReply {
    match outcome {
        // `Local::open` writes its notes with the id 0.
        _ if id & PERSISTS == 0 && id != 0 => StoreReply::Applied(outcome),
        PutOutcome::Refused(why) => StoreReply::Persisted(Err(why)),
        _ => StoreReply::Persisted(Ok(())),
    }
}

impl Opened {
    /// Builds a node from the recovered state, and returns it with its open files. The node
    /// supports only feature level 1, the features of the first release. Use
    /// [`start`](crate::start()) for a node that also supports upgrades, membership changes and the
    /// cluster id.
    #[must_use]
    #[deprecated = "use `quorate_local::start`"]
    pub fn start(self, ring: Ring<NodeId>, options: NodeOptions, now: Now) -> (Node, Local) {
        let (ceiling, damaged_segments) = (self.ceiling(), self.damaged_segments());
        let Opened { local, writer, notes, .. } = self;
        let hints = local.hints.summary();
        let mut node = Node::beside(writer, ring, options, ceiling, notes, &hints, now);
        node.expect_refill(damaged_segments);
        (node, local)
    }
}
