//! The binary encoding of epochs, node state and messages, on disk and on the wire.
//!
//! Numbers are little-endian; strings and lists are length-prefixed. Data on disk starts with a
//! format version.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_record::{NodeId, Timestamp};
use quorate_ring::{MAX_NODES, RingNode};

use crate::{
    Ballot, ChangeProgress, Epoch, EpochAnswer, EpochState, Layout, LayoutNode, Letter, Question,
    Restore, Suspension, Vote,
};

/// The version of the formats on disk.
const FORMAT: u8 = 1;

/// The bytes are not a valid epoch, node state or message in a known format version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode an epoch: it is damaged, or was written by another version of Quorate")]
pub struct EpochDecodeError;

/// A type with a fixed encoding.
trait Encoded: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn read(input: &mut &[u8]) -> Option<Self>;
}

fn encode(value: &impl Encoded) -> Vec<u8> {
    let mut out = Vec::with_capacity(256);
    value.put(&mut out);
    out
}

fn decode<T: Encoded>(mut bytes: &[u8]) -> Result<T, EpochDecodeError> {
    let value = T::read(&mut bytes).filter(|_| bytes.is_empty());
    value.ok_or(EpochDecodeError)
}

fn encode_versioned(value: &impl Encoded) -> Vec<u8> {
    let mut out = vec![FORMAT];
    value.put(&mut out);
    out
}

fn decode_versioned<T: Encoded>(bytes: &[u8]) -> Result<T, EpochDecodeError> {
    match bytes.split_first() {
        Some((&FORMAT, value)) => decode(value),
        _ => Err(EpochDecodeError),
    }
}

impl Epoch {
    /// Serializes the epoch.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Deserializes the output of [`encode`](Self::encode).
    ///
    /// # Errors
    /// [`EpochDecodeError`] if `bytes` is not a valid encoding.
    pub fn decode(bytes: &[u8]) -> Result<Self, EpochDecodeError> {
        decode(bytes)
    }
}

impl EpochState {
    /// Serializes the state for storage on disk.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode_versioned(self)
    }

    /// Deserializes the output of [`encode`](Self::encode).
    ///
    /// # Errors
    /// [`EpochDecodeError`] if `bytes` is not a valid encoding.
    pub fn decode(bytes: &[u8]) -> Result<Self, EpochDecodeError> {
        decode_versioned(bytes)
    }
}

impl Restore {
    /// Serializes the record for storage on disk.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode_versioned(self)
    }

    /// Deserializes the output of [`encode`](Self::encode).
    ///
    /// # Errors
    /// [`EpochDecodeError`] if `bytes` is not a valid encoding.
    pub fn decode(bytes: &[u8]) -> Result<Self, EpochDecodeError> {
        decode_versioned(bytes)
    }
}

impl Letter<Question> {
    /// Serializes the request for sending to a peer.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Deserializes the output of [`encode`](Self::encode).
    ///
    /// # Errors
    /// [`EpochDecodeError`] if `bytes` is not a valid encoding.
    pub fn decode(bytes: &[u8]) -> Result<Self, EpochDecodeError> {
        decode(bytes)
    }
}

impl Letter<EpochAnswer> {
    /// Serializes the response for sending to a peer.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Deserializes the output of [`encode`](Self::encode).
    ///
    /// # Errors
    /// [`EpochDecodeError`] if `bytes` is not a valid encoding.
    pub fn decode(bytes: &[u8]) -> Result<Self, EpochDecodeError> {
        decode(bytes)
    }
}

impl Encoded for u8 {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        let (&byte, rest) = input.split_first()?;
        *input = rest;
        Some(byte)
    }
}

impl Encoded for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        match u8::read(input)? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        }
    }
}

impl Encoded for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.to_le_bytes());
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        let (bytes, rest) = input.split_first_chunk()?;
        *input = rest;
        Some(Self::from_le_bytes(*bytes))
    }
}

impl Encoded for Timestamp {
    fn put(&self, out: &mut Vec<u8>) {
        self.bits().put(out);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        u64::read(input).map(Self::from_bits)
    }
}

impl Encoded for String {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::try_from(self.len()).expect("ids, zones, groups and addresses are short"));
        out.extend(self.as_bytes());
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        let len = usize::from(u8::read(input)?);
        let (bytes, rest) = input.split_at_checked(len)?;
        *input = rest;
        Some(std::str::from_utf8(bytes).ok()?.to_owned())
    }
}

impl Encoded for NodeId {
    fn put(&self, out: &mut Vec<u8>) {
        self.as_str().to_owned().put(out);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        Self::new(&String::read(input)?).ok()
    }
}

impl<T: Encoded> Encoded for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        if bool::read(input)? { T::read(input).map(Some) } else { Some(None) }
    }
}

impl<T: Encoded> Encoded for Arc<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (**self).put(out);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        T::read(input).map(Self::new)
    }
}

impl<A: Encoded, B: Encoded> Encoded for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        Some((A::read(input)?, B::read(input)?))
    }
}

/// Encodes a length-prefixed list that has at most one item per node.
fn put_all<T: Encoded>(items: impl ExactSizeIterator<Item = T>, out: &mut Vec<u8>) {
    (items.len() as u64).put(out);
    items.for_each(|item| item.put(out));
}

fn read_all<T: Encoded, C: FromIterator<T>>(input: &mut &[u8]) -> Option<C> {
    // The limit is twice the maximum ring size, because a list may cover the members of two
    // layouts.
    let len = usize::try_from(u64::read(input)?).ok().filter(|len| *len <= 2 * MAX_NODES)?;
    (0..len).map(|_| T::read(input)).collect()
}

fn put_map(map: &BTreeMap<NodeId, u64>, out: &mut Vec<u8>) {
    put_all(map.iter().map(|(&node, &incarnation)| (node, incarnation)), out);
}

/// A flag in the number of vnodes. Releases below level 5 reject it.
const SPREADS_ZONES: u64 = 1 << 32;
/// A flag in the number of vnodes: each node ends with its group. Releases below level 7 reject it.
const HAS_GROUPS: u64 = 1 << 33;

impl Encoded for Layout {
    fn put(&self, out: &mut Vec<u8>) {
        let flags = if self.spreads_zones() { SPREADS_ZONES } else { 0 };
        let flags = flags | if self.has_groups() { HAS_GROUPS } else { 0 };
        for size in
            [u64::from(self.vnodes()) | flags, self.n() as u64, self.r() as u64, self.w() as u64]
        {
            size.put(out);
        }
        (self.nodes().len() as u64).put(out);
        for LayoutNode { place, addr, group } in self.nodes() {
            place.id.put(out);
            place.zone.put(out);
            place.weight.to_bits().put(out);
            addr.put(out);
            group.iter().for_each(|name| name.put(out));
        }
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        let bits = u64::read(input)?;
        let vnodes = u32::try_from(bits & !(SPREADS_ZONES | HAS_GROUPS)).ok()?;
        let mut size = || usize::try_from(u64::read(input)?).ok();
        let n = size()?;
        let r = size()?;
        let w = size()?;
        let len = size().filter(|len| *len <= MAX_NODES)?;
        let mut nodes = Vec::new();
        for _ in 0..len {
            let id = NodeId::read(input)?;
            let zone = Option::read(input)?;
            let weight = f64::from_bits(u64::read(input)?);
            let node = LayoutNode::new(RingNode { id, zone, weight }).at(Option::read(input)?);
            let group = if bits & HAS_GROUPS == 0 { None } else { Some(String::read(input)?) };
            nodes.push(node.in_group(group));
        }
        Some(Self::new(nodes, vnodes, n, r, w).ok()?.with_spread_zones(bits & SPREADS_ZONES != 0))
    }
}

impl Encoded for Suspension {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        [Self::Fenced, Self::Sealed, Self::Resumed].get(usize::from(u8::read(input)?)).copied()
    }
}

/// Announces a list of suspensions, where releases below level 5 expect the flag of an optional layout.
const SUSPENSIONS: u8 = 2;

impl Encoded for Epoch {
    fn put(&self, out: &mut Vec<u8>) {
        self.number.put(out);
        self.before.put(out);
        if !self.suspensions.is_empty() {
            out.push(SUSPENSIONS);
            put_all(self.suspensions.clone().into_iter(), out);
        }
        self.after.put(out);
        put_all(self.lost.iter().copied(), out);
        self.floor.put(out);
        put_map(&self.incarnations, out);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        let number = u64::read(input)?;
        let before = Layout::read(input)?;
        let mut suspensions = BTreeMap::new();
        if let [SUSPENSIONS, rest @ ..] = *input {
            *input = rest;
            suspensions = read_all(input)?;
        }
        let after = Option::read(input)?;
        let lost = read_all::<_, BTreeSet<_>>(input)?;
        let floor = Timestamp::read(input)?;
        let incarnations = read_all(input)?;
        Some(Self { number, before, after, lost, floor, incarnations, suspensions })
    }
}

impl Encoded for Ballot {
    fn put(&self, out: &mut Vec<u8>) {
        self.round.put(out);
        self.node.put(out);
        self.incarnation.put(out);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        let round = u64::read(input)?;
        let node = NodeId::read(input)?;
        Some(Self { round, node, incarnation: u64::read(input)? })
    }
}

impl Encoded for Vote {
    fn put(&self, out: &mut Vec<u8>) {
        self.promised.put(out);
        self.accepted.put(out);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        Some(Self { promised: Option::read(input)?, accepted: Option::read(input)? })
    }
}

impl Encoded for EpochState {
    fn put(&self, out: &mut Vec<u8>) {
        self.epoch.put(out);
        self.named_from.put(out);
        self.filled_for.put(out);
        self.is_recovering.put(out);
        self.vote.put(out);
        self.votes_in.put(out);
        put_map(&self.known, out);
        self.round.put(out);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        Some(Self {
            epoch: Arc::read(input)?,
            named_from: u64::read(input)?,
            filled_for: Option::read(input)?,
            is_recovering: bool::read(input)?,
            vote: Vote::read(input)?,
            votes_in: u64::read(input)?,
            known: read_all(input)?,
            round: u64::read(input)?,
        })
    }
}

impl Encoded for Restore {
    fn put(&self, out: &mut Vec<u8>) {
        self.incarnation.put(out);
        self.source.put(out);
        self.epoch.put(out);
        self.owned.put(out);
        self.received.put(out);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        Some(Self {
            incarnation: u64::read(input)?,
            source: NodeId::read(input)?,
            epoch: u64::read(input)?,
            owned: Option::read(input)?,
            received: Option::read(input)?,
        })
    }
}

impl Encoded for ChangeProgress {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_ready.put(out);
        self.hints.put(out);
        put_all(self.done.iter().copied(), out);
        put_all(self.missing.iter().copied(), out);
        self.records.put(out);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        Some(Self {
            is_ready: bool::read(input)?,
            hints: u64::read(input)?,
            done: read_all(input)?,
            missing: read_all(input)?,
            records: u64::read(input)?,
        })
    }
}

impl Encoded for Question {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Latest => out.push(0),
            Self::Learn(epoch) => {
                out.push(1);
                epoch.put(out);
            }
            Self::Prepare(ballot) => {
                out.push(2);
                ballot.put(out);
            }
            Self::Accept(ballot, epoch) => {
                out.push(3);
                ballot.put(out);
                epoch.put(out);
            }
            Self::Votes => out.push(4),
            Self::Progress => out.push(5),
            Self::Join(addr) => {
                out.push(6);
                addr.put(out);
            }
            Self::Restored(restore) => {
                out.push(7);
                restore.put(out);
            }
        }
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        Some(match u8::read(input)? {
            0 => Self::Latest,
            1 => Self::Learn(Arc::read(input)?),
            2 => Self::Prepare(Ballot::read(input)?),
            3 => Self::Accept(Ballot::read(input)?, Arc::read(input)?),
            4 => Self::Votes,
            5 => Self::Progress,
            6 => Self::Join(Option::read(input)?),
            7 => Self::Restored(Box::new(Restore::read(input)?)),
            _ => return None,
        })
    }
}

impl Encoded for EpochAnswer {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Epoch(epoch) => {
                out.push(0);
                epoch.put(out);
            }
            Self::Noted => out.push(1),
            Self::Promised(ballot, vote, floor) => {
                out.push(2);
                ballot.put(out);
                vote.put(out);
                floor.put(out);
            }
            Self::Accepted(ballot) => {
                out.push(3);
                ballot.put(out);
            }
            Self::Outvoted(ballot) => {
                out.push(4);
                ballot.put(out);
            }
            Self::Votes(vote, knows) => {
                out.push(5);
                vote.put(out);
                knows.put(out);
            }
            Self::Progress(progress) => {
                out.push(6);
                progress.put(out);
            }
        }
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        Some(match u8::read(input)? {
            0 => Self::Epoch(Arc::read(input)?),
            1 => Self::Noted,
            2 => Self::Promised(Ballot::read(input)?, Vote::read(input)?, Timestamp::read(input)?),
            3 => Self::Accepted(Ballot::read(input)?),
            4 => Self::Outvoted(Ballot::read(input)?),
            5 => Self::Votes(Vote::read(input)?, bool::read(input)?),
            6 => Self::Progress(ChangeProgress::read(input)?),
            _ => return None,
        })
    }
}

impl<B: Encoded> Encoded for Letter<B> {
    fn put(&self, out: &mut Vec<u8>) {
        self.epoch.put(out);
        self.incarnation.put(out);
        put_map(&self.known, out);
        self.body.put(out);
    }

    fn read(input: &mut &[u8]) -> Option<Self> {
        let epoch = u64::read(input)?;
        let incarnation = u64::read(input)?;
        Some(Self { epoch, incarnation, known: read_all(input)?, body: B::read(input)? })
    }
}
