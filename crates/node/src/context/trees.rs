//! The events that other parts leave for `trees`, and the ids of its jobs.

use quorate_record::{Key, Record};
use quorate_redis::Value;
use quorate_tree::{FlushId, PageAddress, PageId, Root};

use crate::{
    ReadReply, Reply,
    api::{
        roots::{RootRead, TreeSettings, root_value, tree_of},
        step::StepOutcome,
    },
    context::{
        pages::{PageUsage, PageUser},
        waiters::Timer,
    },
};

/// Something that the rest of the node reports to the trees.
#[derive(Debug)]
pub(crate) enum Event {
    /// A load waits for this page.
    Fetch(PageAddress),
    /// The load with this id is complete.
    Loaded { id: u64, user: PageUser },
    /// A round has left a root in this state, or has removed one.
    RootChanged { key: Key, change: RootChange },
    /// A transaction would be too large with the elements of these collections.
    PageOut(Vec<Key>),
    /// A client's read has found a root.
    RootRead(Read),
    /// A worker has finished such a read.
    ReadEvaluated(ReadResult),
    /// The step of a [`Request::Step`] has ended.
    StepEnded { id: u64, outcome: StepOutcome },
}

/// Events are never compared, but the queue of the node's events is in tests.
impl PartialEq for Event {
    fn eq(&self, _: &Self) -> bool {
        false
    }
}

/// The effect of a round on the root of its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RootChange {
    /// The earlier root, if the key no longer has its tree.
    pub(crate) removed: Option<Value>,
    pub(crate) current: Option<RootState>,
}

/// The facts about a root that decide when it is flushed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RootState {
    pub(crate) open_flush: Option<FlushId>,
    pub(crate) top: Option<PageId>,
    pub(crate) needs_flush: bool,
    /// Whether writes wait for its flush.
    pub(crate) is_awaited: bool,
    pub(crate) bytes: usize,
}

impl RootChange {
    /// Returns `None` if the trees have nothing to do. `old` is the root that the round has found.
    pub(crate) fn of(
        old: Option<Value>,
        new: Option<&Record>,
        settings: &TreeSettings,
    ) -> Option<Self> {
        let value = new.and_then(root_value);
        let root = value.as_ref().and_then(Value::root);
        let tree = root.as_ref().and_then(|it| it.tree());
        // A root that has a tree keeps it, unless a transaction moves another one here.
        let is_removed = |old: &Value| {
            (tree.is_none() || new.is_some_and(|it| it.name().is_of_transaction()))
                && tree_of(old).is_some_and(|it| Some(it) != tree)
        };
        // A locked root counts too, because a key that transactions keep busy is locked after every round. The steps of a flush go
        // before the next lock.
        let flushed = root.zip(value).filter(|_| new.is_some_and(|it| !it.is_sibling_set()));
        let current =
            flushed.map(|(root, value)| RootState::of(&root, value.bytes.len(), settings));
        Some(Self { removed: old.filter(is_removed), current }).filter(|it| *it != Self::default())
    }

    /// Notes whether writes wait for a flush of the current root, because it is full.
    pub(crate) fn awaited(self, is_awaited: bool) -> Self {
        Self { current: self.current.map(|it| RootState { is_awaited, ..it }), ..self }
    }
}

impl RootState {
    pub(crate) fn of(root: &Root, bytes: usize, settings: &TreeSettings) -> Self {
        let is_full = bytes > settings.full_root_bytes;
        // All edits of a full root may be sealed, by a node that has failed since.
        let needs_flush = root.needs_flush(settings.sizes) || (is_full && root.has_edits());
        Self {
            open_flush: root.open_flush(),
            top: root.top(),
            needs_flush,
            is_awaited: false,
            bytes,
        }
    }
}

/// A client's read, with the reply that it would get if its value were not a root.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Read {
    pub(crate) request: u64,
    pub(crate) key: Key,
    pub(crate) reply: ReadReply,
    pub(crate) wanted: RootRead,
    /// For each earlier attempt, the pages that were gone. This reply is from a later, atomic read.
    pub(crate) deleted: Vec<Vec<PageAddress>>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ReadResult {
    pub(crate) id: u64,
    pub(crate) reply: Reply,
    pub(crate) usage: PageUsage,
}

impl Eq for ReadResult {}

/// The receiver of a completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Job {
    Fetch(u64),
    Read(u64),
    Flush(u64),
    Review(u64),
    Deletion(u64),
    /// The timer after which unused pages are deleted.
    Ripening,
    Survey,
}

impl Job {
    pub(crate) const fn timer(self) -> Timer {
        Timer::Tree(self)
    }
}
