//! Tickets: the state that travels with an operation, so that rounds apply it at most once.

use std::{collections::BTreeMap, ops::RangeInclusive};

use quorate_planted::planted;

/// Identifies an operation across coordinators and retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OperationId {
    /// Identifies a sequence of operations of one process.
    pub session: u64,
    /// The position in that sequence.
    pub number: u32,
}

impl OperationId {
    /// Groups the sessions of one process, which count up from a random number. It can be wrong, so safety must not depend on it.
    pub(crate) const fn process(self) -> u64 {
        self.session >> 32
    }
}

/// The identity of an operation, and the facts about its earlier attempts. `V` is a version, and `T` its timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket<T, V> {
    /// The operation.
    pub id: OperationId,
    /// The operations of this session and key with lower numbers have ended, so their results can be dropped.
    pub ended_below: u32,
    /// Counts the times that the operation was sent to a coordinator or came back.
    pub hop: u16,
    /// The operation is valid only in rounds with at least this timestamp.
    pub from: T,
    /// The lowest timestamp under which the operation may have been stored.
    pub doubt: Option<T>,
    /// Set if it was first sent as an atomic write outside a round. The doubt is then the timestamp of that write.
    pub atomic_write: Option<AtomicWrite<T, V>>,
    /// Whether a coordinator that has not responded may still hold a copy of the operation.
    pub has_lost_copy: bool,
}

/// An atomic write that a promise has interrupted, and that continues in a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AtomicWrite<T, V> {
    /// The version under which it was first sent.
    pub version: V,
    /// The lowest timestamp of a round that may have stored it under another version.
    pub round_doubt: Option<T>,
}

impl<T: Copy + Ord, V: Copy> Ticket<T, V> {
    /// Notes that the operation may have been stored under `timestamp` or later.
    pub fn may_be_stored_at(&mut self, timestamp: T) {
        let lowered = |doubt: Option<T>| Some(doubt.map_or(timestamp, |it| it.min(timestamp)));
        self.doubt = lowered(self.doubt);
        if let Some(write) = &mut self.atomic_write {
            write.round_doubt = lowered(write.round_doubt);
            planted!(OverwrittenKeepsFirstVersion, write.round_doubt = None);
        }
        self.from = self.from.max(timestamp);
    }

    /// The ticket for a copy that another node coordinates, in a round with a timestamp of at least `from`.
    #[must_use]
    pub fn forward(&mut self, from: T) -> Self {
        self.hop = self.hop.wrapping_add(2);
        Self { hop: self.hop.wrapping_sub(1), from: self.from.max(from), ..*self }
    }

    /// Whether this is the ticket of a [forwarded](Self::forward) copy.
    pub const fn is_forwarded(&self) -> bool {
        self.hop % 2 == 1
    }

    /// Whether the operation is at its first coordinator, and cannot have been stored.
    pub const fn is_first_attempt(&self) -> bool {
        self.hop <= 1 && self.doubt.is_none()
    }

    /// Notes that the operation has already come back from a coordinator once, under another ticket.
    pub const fn note_return(&mut self) {
        self.hop = self.hop.wrapping_add(2);
    }

    /// Notes that a forwarded copy may have taken effect, or may still do so.
    pub fn lose(&mut self, copy: &Self) {
        self.may_be_stored_at(copy.from);
        self.has_lost_copy = true;
    }

    /// Whether a round must write before it replies. That shuts out the earlier attempts, or confirms the one that it has found.
    pub fn needs_write(&self) -> bool {
        planted!(RetryWithoutWrite, return false);
        self.doubt.is_some()
    }

    /// Whether a round must list the operation's result. A lost copy must find it even if the operation has changed nothing.
    pub fn needs_result(&self, has_written: bool) -> bool {
        planted!(LostCopyNotShutOut, return has_written);
        has_written || self.has_lost_copy
    }
}

/// Issues the tickets of one process, and tracks which of them are open.
#[derive(Debug, Default)]
pub struct Tickets {
    session: u64,
    next: u32,
    /// By key token and id, the operations of each key from its oldest open one on, including those of earlier sessions.
    recent: BTreeMap<(u64, OperationId), Issued>,
}

#[derive(Clone, Copy, Debug)]
struct Issued {
    /// Counts the operations of its key.
    place: usize,
    is_open: bool,
}

/// The range of the operations on the key with this token.
const fn of_key(token: u64) -> RangeInclusive<(u64, OperationId)> {
    let first = OperationId { session: 0, number: 0 };
    let last = OperationId { session: u64::MAX, number: u32::MAX };
    (token, first)..=(token, last)
}

impl Tickets {
    /// `seed` must be a random number, or a hash of something that is unique to this process.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self { session: seed, next: 0, recent: BTreeMap::new() }
    }

    /// The ticket for a new operation on the key with this token.
    pub fn issue<T: Default, V>(&mut self, token: u64) -> Ticket<T, V> {
        if self.next == u32::MAX {
            self.begin_session();
        }
        let id = OperationId { session: self.session, number: self.next };
        self.next += 1;
        let mut earlier = self.recent.range(of_key(token));
        let place = earlier.clone().next_back().map_or(0, |(_, last)| last.place + 1);
        let oldest = earlier.find(|((_, other), it)| it.is_open && other.session == id.session);
        let ended_below = oldest.map_or(id.number, |((_, oldest), _)| oldest.number);
        self.recent.insert((token, id), Issued { place, is_open: true });
        Ticket {
            id,
            ended_below,
            hop: 0,
            from: T::default(),
            doubt: None,
            atomic_write: None,
            has_lost_copy: false,
        }
    }

    /// Whether an operation is open on the key with this token.
    #[must_use]
    pub fn has_open(&self, token: u64) -> bool {
        self.recent.range(of_key(token)).next().is_some()
    }

    /// The number of operations on the key with this token, from the oldest open one on. Its record may have to list all their results.
    #[must_use]
    pub fn span(&self, token: u64) -> usize {
        let mut places = self.recent.range(of_key(token)).map(|(_, it)| it.place);
        places.next().map_or(0, |first| places.next_back().unwrap_or(first).abs_diff(first) + 1)
    }

    /// The key tokens and the ids of the open operations, sorted.
    pub fn open(&self) -> impl Iterator<Item = (u64, OperationId)> {
        self.recent.iter().filter(|(_, it)| it.is_open).map(|(entry, _)| *entry)
    }

    /// Notes that an operation has its reply.
    pub fn end<T, V>(&mut self, token: u64, ticket: &Ticket<T, V>) {
        self.recent.entry((token, ticket.id)).and_modify(|it| it.is_open = false);
        while let Some((&oldest, Issued { is_open: false, .. })) =
            self.recent.range(of_key(token)).next()
        {
            self.recent.remove(&oldest);
        }
        if ticket.id.session == self.session {
            planted!(LostCopyConfirmed, return);
            // The lost copy needs the result, so no later ticket may declare that this operation has ended.
            if ticket.has_lost_copy {
                self.begin_session();
            }
        }
    }

    fn begin_session(&mut self) {
        self.session = self.session.wrapping_add(1);
        self.next = 0;
    }
}
