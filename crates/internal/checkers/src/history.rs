use std::collections::BTreeMap;
use std::fmt;

use quorate_record::{Key, NodeId, Version};

/// The requests of all clients in a run, with their responses.
///
/// Times are microseconds of a clock that all clients share. Two events in the same microsecond are concurrent.
#[derive(Clone, Debug)]
pub struct History {
    n: usize,
    ops: Vec<Op>,
    by_key: BTreeMap<Key, Vec<OpId>>,
    by_value: BTreeMap<u64, OpId>,
    by_version: BTreeMap<Version, OpId>,
}

/// An operation of a [`History`]. Operations are numbered in the order of their start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(usize);

/// A request of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpRequest {
    /// The key.
    pub key: Key,
    /// The node that receives the request and coordinates it.
    pub coordinator: NodeId,
    /// The operation.
    pub call: Call,
    /// The number of nodes that must respond: W for a write, R for a read.
    pub needed: usize,
    /// Whether responses from fallbacks count toward the quorum (sloppy quorum).
    pub sloppy: bool,
}

/// An operation on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Call {
    /// Write a value that identifies its write.
    Put {
        /// The id of the write, which is unique in the history. If a client writes the same value twice, the
        /// recorder of the history must distinguish the two writes by other means.
        id: u64,
    },
    /// Write a tombstone.
    Delete {
        /// The id of the write, which is unique in the history.
        id: u64,
    },
    /// Read.
    Get,
}

/// The outcome of a request, as reported to the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpOutcome {
    /// The write succeeded.
    Acked {
        /// The version of the record.
        version: Version,
        /// Whether only owners of the key, and no fallbacks, counted toward the quorum.
        strict: bool,
        /// The nodes of the quorum.
        acks: Vec<NodeId>,
    },
    /// The write failed, and no node has the record.
    Rejected,
    /// The write failed, but some nodes may have the record.
    Indeterminate {
        /// The version of the record, if the response includes it.
        version: Option<Version>,
    },
    /// The read found a value.
    Found {
        /// The `id` of the [`Call::Put`] that wrote the value.
        id: u64,
        /// The version of the record.
        version: Version,
        /// Whether only owners of the key, and no fallbacks, counted toward the quorum.
        strict: bool,
        /// The nodes of the quorum.
        from: Vec<NodeId>,
    },
    /// The read found no record, or a tombstone.
    Absent {
        /// The version of the tombstone; `None` if no record was found.
        version: Option<Version>,
        /// Whether only owners of the key, and no fallbacks, counted toward the quorum.
        strict: bool,
        /// The nodes of the quorum.
        from: Vec<NodeId>,
    },
    /// The read failed.
    Failed,
}

/// A request with its responses.
#[derive(Clone, Debug)]
pub struct Op {
    /// The request.
    pub request: OpRequest,
    /// When the request was sent, in microseconds.
    pub invoke_us: u64,
    answers: Vec<OpAnswer>,
    abandoned: bool,
}

/// A response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpAnswer {
    /// When the response arrived, in microseconds.
    pub at_us: u64,
    /// The outcome of the request.
    pub outcome: OpOutcome,
}

/// A write that succeeded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ack {
    pub(crate) at_us: u64,
    pub(crate) version: Version,
    pub(crate) strict: bool,
}

/// A read that succeeded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen {
    pub(crate) at_us: u64,
    pub(crate) strict: bool,
    pub(crate) value: Option<u64>,
    pub(crate) version: Option<Version>,
}

impl History {
    /// Creates the empty history of a cluster with `n` replicas of each key.
    #[must_use]
    pub const fn new(n: usize) -> Self {
        Self {
            n,
            ops: Vec::new(),
            by_key: BTreeMap::new(),
            by_value: BTreeMap::new(),
            by_version: BTreeMap::new(),
        }
    }

    /// Records that a client sent `request`.
    ///
    /// # Panics
    /// If an earlier write has the same `id`, because the origin of a read value would be ambiguous.
    pub fn invoke(&mut self, request: OpRequest, at_us: u64) -> OpId {
        let id = OpId(self.ops.len());
        if let Call::Put { id: value } | Call::Delete { id: value } = request.call {
            let earlier = self.by_value.insert(value, id);
            assert!(earlier.is_none(), "two writes of {value}");
        }
        self.by_key.entry(request.key.clone()).or_default().push(id);
        self.ops.push(Op { request, invoke_us: at_us, answers: Vec::new(), abandoned: false });
        id
    }

    /// Records a response. All responses must be recorded, including duplicates.
    ///
    /// # Panics
    /// If the operation does not exist, or began after `at_us`.
    pub fn answer(&mut self, op: OpId, at_us: u64, outcome: OpOutcome) {
        let invoked = &mut self.ops[op.0];
        assert!(invoked.invoke_us <= at_us, "{op} was answered before its start");
        if let OpOutcome::Acked { version, .. }
        | OpOutcome::Indeterminate { version: Some(version) } = outcome
            && invoked.is_write()
        {
            self.by_version.entry(version).or_insert(op);
        }
        invoked.answers.push(OpAnswer { at_us, outcome });
    }

    /// Records that no response is expected, because the client disconnected or the coordinator crashed.
    ///
    /// # Panics
    /// If the operation does not exist.
    pub fn abandon(&mut self, op: OpId) {
        self.ops[op.0].abandoned = true;
    }

    /// The number of replicas of each key.
    #[must_use]
    pub const fn n(&self) -> usize {
        self.n
    }

    /// An operation.
    ///
    /// # Panics
    /// If it does not exist.
    #[must_use]
    pub fn op(&self, id: OpId) -> &Op {
        &self.ops[id.0]
    }

    /// All operations in the order of their start.
    pub fn ops(&self) -> impl Iterator<Item = (OpId, &Op)> {
        self.ops.iter().enumerate().map(|(index, op)| (OpId(index), op))
    }

    /// The operations on a key in the order of their start.
    #[must_use]
    pub fn of_key(&self, key: &Key) -> &[OpId] {
        self.by_key.get(key).map_or(&[], Vec::as_slice)
    }

    /// Each key with its operations, in the order of the keys.
    pub fn keys(&self) -> impl Iterator<Item = (&Key, &[OpId])> {
        self.by_key.iter().map(|(key, ops)| (key, ops.as_slice()))
    }

    /// The write with this id.
    #[must_use]
    pub fn write_of_value(&self, id: u64) -> Option<OpId> {
        self.by_value.get(&id).copied()
    }

    /// The first write whose response reported this version.
    #[must_use]
    pub fn write_of_version(&self, version: &Version) -> Option<OpId> {
        self.by_version.get(version).copied()
    }
}

impl Op {
    /// The outcome of the first response; `None` if there was no response.
    #[must_use]
    pub fn outcome(&self) -> Option<&OpOutcome> {
        self.answers.first().map(|answer| &answer.outcome)
    }

    /// All responses. More than one is a violation.
    #[must_use]
    pub fn answers(&self) -> &[OpAnswer] {
        &self.answers
    }

    /// Whether no response is expected, because the client disconnected or the coordinator crashed.
    #[must_use]
    pub const fn is_abandoned(&self) -> bool {
        self.abandoned
    }

    /// Whether it is a put or a delete.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        matches!(self.request.call, Call::Put { .. } | Call::Delete { .. })
    }

    /// Whether it is a delete.
    #[must_use]
    pub const fn is_delete(&self) -> bool {
        matches!(self.request.call, Call::Delete { .. })
    }

    /// Whether this is a write that was rejected, so that no node has stored it.
    pub(crate) fn is_rejected(&self) -> bool {
        self.is_write() && matches!(self.outcome(), Some(OpOutcome::Rejected))
    }

    /// Whether this is a write that some nodes may have stored.
    pub(crate) fn may_exist(&self) -> bool {
        self.is_write() && !self.is_rejected()
    }

    pub(crate) fn acked(&self) -> Option<Ack> {
        let answer = self.answers.first().filter(|_| self.is_write())?;
        match answer.outcome {
            OpOutcome::Acked { version, strict, .. } => {
                Some(Ack { at_us: answer.at_us, version, strict })
            }
            _ => None,
        }
    }

    /// The version of a write, if its response reported one.
    pub(crate) fn version(&self) -> Option<Version> {
        match self.outcome().filter(|_| self.is_write())? {
            OpOutcome::Acked { version, .. } => Some(*version),
            OpOutcome::Indeterminate { version } => *version,
            _ => None,
        }
    }

    /// The version that a successful read returned, which may be that of a tombstone.
    #[must_use]
    pub fn read_version(&self) -> Option<Version> {
        self.seen()?.version
    }

    pub(crate) fn seen(&self) -> Option<Seen> {
        let answer = self.answers.first().filter(|_| !self.is_write())?;
        let at_us = answer.at_us;
        match answer.outcome {
            OpOutcome::Found { id, version, strict, .. } => {
                Some(Seen { at_us, strict, value: Some(id), version: Some(version) })
            }
            OpOutcome::Absent { version, strict, .. } => {
                Some(Seen { at_us, strict, value: None, version })
            }
            _ => None,
        }
    }
}

impl fmt::Display for OpId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(id: u64) -> OpRequest {
        OpRequest {
            key: Key::new("k").unwrap(),
            coordinator: NodeId::new("n1").unwrap(),
            call: Call::Put { id },
            needed: 2,
            sloppy: false,
        }
    }

    #[test]
    #[should_panic(expected = "two writes of 7")]
    fn ids_of_writes_must_be_unique() {
        let mut history = History::new(3);
        history.invoke(put(7), 0);
        history.invoke(put(7), 1);
    }

    #[test]
    fn the_outcome_is_that_of_the_first_answer() {
        let mut history = History::new(3);
        let op = history.invoke(put(7), 0);
        history.answer(op, 5, OpOutcome::Rejected);
        history.answer(op, 6, OpOutcome::Indeterminate { version: None });
        assert_eq!(history.op(op).outcome(), Some(&OpOutcome::Rejected));
        assert_eq!(history.op(op).answers().len(), 2);
        assert_eq!(history.write_of_value(7), Some(op));
    }
}
