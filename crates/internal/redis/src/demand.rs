//! Decides which of a key's waiters its value releases (`docs/design/redis.md`).
//!
//! The node keeps the lines of waiters and reads the keys. It knows nothing about types and commands: it makes a [`Supply`] from each
//! value that it has read, and offers that to each [`Demand`] in turn.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_record::{Key, Version};
use quorate_tree::{StreamHeader, StreamId};

use crate::{Reply, Value, ValueType, element_count, error};

/// A blocked command that joins the lines of its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// Its place in the lines. An earlier one is served first.
    pub since: Instant,
    /// The keys, which are distinct.
    pub keys: Vec<WaitedKey>,
    /// The time after which the wait ends, provided that all keys have been read.
    pub time_left: Option<Duration>,
    /// Whether the client counts as blocked. Otherwise the wait ends as soon as the keys seem to have nothing for it.
    pub is_blocked: bool,
}

/// The end of a [`Wait`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waited {
    /// Whether it is the command's turn to make an attempt. Otherwise it must block now, or its time is up.
    pub is_released: bool,
    /// Whether the node delays later waiters until the caller reports that the attempt has started.
    pub is_awaited: bool,
    /// Whether the reads have found nothing in any of its keys at some point of the wait.
    pub has_seen_nothing: bool,
    /// The keys of the wait, with what the reads have added.
    pub keys: Vec<WaitedKey>,
}

/// One key of a [`Wait`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitedKey {
    /// The stored key.
    pub key: Key,
    /// What the command needs from it.
    pub demand: Demand,
    /// If the latest read has found [nothing](Offer::Nothing), the version of its record, or `Some(None)` if there was none.
    pub empty_at: Option<Option<Version>>,
}

/// What a blocked command needs from one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Demand {
    wanted: Wanted,
    /// The number of elements that the command takes if there are enough.
    count: u32,
    /// Whether its attempt is a transaction, which does not queue with the commands on one key.
    is_transaction: bool,
    /// Whether it has waited while its key was empty. Later commands must then not overtake it.
    has_waited: bool,
    state: State,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Wanted {
    /// The elements of a list or a sorted set.
    Elements(ValueType),
    /// The entries of a stream after either id. The box keeps the other demands small.
    EntriesAfter(Box<Ids>),
    /// The entries of a stream that this group has not read.
    Undelivered(Bytes),
}

/// The positions of an `XREAD` in one stream. A field is `StreamId::MAX` if the command has no position of that kind.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Ids {
    /// The lowest id that the command names.
    lowest: StreamId,
    /// The id that `$` stands for. Without one, the next read sets it to the last id.
    end: Option<StreamId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The key has not been read since the command arrived. A value of another type is an error.
    New,
    Waiting,
    /// The key has got a value of another type during the wait, which is no error.
    Ignored,
    /// The stream of a group has been deleted or replaced during the wait.
    LostStream,
    LostGroup,
}

/// The part of a value that is not promised to a waiter yet.
#[derive(Debug)]
pub struct Supply {
    /// `None` if the key is absent.
    value_type: Option<ValueType>,
    total: usize,
    left: usize,
    stream: Option<StreamHeader>,
    /// The number of entries that are promised in each group.
    promised: BTreeMap<Bytes, usize>,
    /// The released waiters that must not be overtaken: one for the elements, or one for each group.
    leaders: Vec<Demand>,
}

/// What a [`Supply`] has for a [`Demand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offer {
    /// An attempt would get an element or an error.
    Release,
    /// Earlier waiters will take all elements, or must take theirs first.
    Taken,
    /// An attempt would get nothing.
    Nothing,
}

impl WaitedKey {
    pub(crate) const fn new(key: Key, demand: Demand) -> Self {
        Self { key, demand, empty_at: None }
    }
}

impl Demand {
    /// The demand of a pop that has just arrived.
    #[must_use]
    pub fn elements(value_type: ValueType, count: usize) -> Self {
        Self::new(Wanted::Elements(value_type), count)
    }

    pub(crate) fn entries_after(lowest: StreamId, needs_end: bool) -> Self {
        let end = if needs_end { None } else { Some(StreamId::MAX) };
        Self::new(Wanted::EntriesAfter(Box::new(Ids { lowest, end })), 0)
    }

    pub(crate) fn undelivered(group: Bytes, count: usize) -> Self {
        Self::new(Wanted::Undelivered(group), count)
    }

    fn new(wanted: Wanted, count: usize) -> Self {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        Self { wanted, count, is_transaction: false, has_waited: false, state: State::New }
    }

    pub(crate) fn with_transaction(self, is_transaction: bool) -> Self {
        Self { is_transaction, ..self }
    }

    /// The id that `$` stands for, once that is known.
    pub(crate) fn end(&self) -> Option<StreamId> {
        if let Wanted::EntriesAfter(ids) = &self.wanted { ids.end } else { None }
    }

    /// Whether only a read of the key can tell which entries it waits for.
    pub(crate) fn lacks_end(&self) -> bool {
        matches!(&self.wanted, Wanted::EntriesAfter(ids) if ids.end.is_none())
    }

    /// Whether its attempt must start before those of later waiters.
    #[must_use]
    pub const fn keeps_order(&self) -> bool {
        self.has_waited && self.count > 0
    }

    /// Whether its attempt could run before that of `earlier`, although it starts later. Attempts with the same count and the same
    /// kind share a queue, which keeps their order. If a failure swaps two of those, both still get elements.
    fn may_overtake(&self, earlier: &Self) -> bool {
        (self.count, self.is_transaction) != (earlier.count, earlier.is_transaction)
    }

    /// Lets it wait without a read, if a value that had nothing for `earlier` has nothing for it either. Returns whether that is so.
    pub fn presume_nothing(&mut self, earlier: &Self) -> bool {
        let is_alike = earlier.state == State::Waiting && self.wanted == earlier.wanted;
        self.has_waited |= is_alike;
        is_alike
    }

    /// The error that replaces that of an attempt, if the group has disappeared during the wait.
    pub(crate) const fn loss(&self) -> Option<Reply> {
        Some(error::fixed(match self.state {
            State::LostStream => "UNBLOCKED the stream key no longer exists",
            State::LostGroup => {
                "NOGROUP the consumer group this client was blocked on no longer exists"
            }
            _ => return None,
        }))
    }

    /// Whether it must be offered the result of a read that starts from now on.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.state == State::New
    }

    /// Whether an attempt leaves the key out.
    pub(crate) fn is_ignored(&self) -> bool {
        self.state == State::Ignored
    }

    /// Notes that an attempt has found nothing.
    pub(crate) fn note_empty(&mut self) {
        if self.is_new() && !self.lacks_end() {
            self.state = State::Waiting;
        }
    }
}

impl Supply {
    /// All of a value.
    #[must_use]
    pub fn of(value: Option<&Value>) -> Self {
        let total = value.map_or(0, |it| usize::try_from(element_count(it)).unwrap_or(usize::MAX));
        let value_type = value.map(Value::value_type);
        let stream = value.and_then(Value::stream_header);
        Self {
            value_type,
            total,
            left: total,
            stream,
            promised: BTreeMap::new(),
            leaders: Vec::new(),
        }
    }

    /// Sets aside what a waiter that has been released will take.
    pub fn reserve(&mut self, demand: &Demand) {
        self.set_aside(&demand.wanted, demand.count as usize);
        if demand.keeps_order() && self.leader_for(demand).is_none() {
            self.leaders.push(demand.clone());
        }
    }

    fn set_aside(&mut self, wanted: &Wanted, count: usize) {
        match wanted {
            Wanted::Elements(value_type) if self.value_type == Some(*value_type) => {
                self.left = self.left.saturating_sub(count);
            }
            Wanted::Undelivered(group) => {
                let promised = self.promised.entry(group.clone()).or_default();
                *promised = promised.saturating_add(count);
            }
            _ => {}
        }
    }

    fn leader_for(&self, demand: &Demand) -> Option<&Demand> {
        self.leaders.iter().find(|it| it.wanted == demand.wanted)
    }

    /// Decides about the next waiter in line, and reserves its elements if it is released.
    pub fn offer(&mut self, demand: &mut Demand) -> Offer {
        let is_new = demand.is_new();
        let counts = match &mut demand.wanted {
            Wanted::Elements(wanted) => {
                self.value_type.is_none_or(|it| it == *wanted).then_some((self.total, self.left))
            }
            Wanted::EntriesAfter(ids) => {
                let stream = self.stream.as_ref();
                let end = *ids.end.get_or_insert(stream.map_or(StreamId::MIN, |it| it.last_id));
                let count =
                    usize::from(stream.is_some_and(|it| it.span().top_id > end.min(ids.lowest)));
                (self.value_type.is_none() || stream.is_some()).then_some((count, count))
            }
            Wanted::Undelivered(name) => {
                let unread = self.stream.as_ref().map(|it| Some(it.unread(it.group(name)?)));
                let Some(Some(unread)) = unread else {
                    if !is_new {
                        demand.state =
                            if unread.is_some() { State::LostGroup } else { State::LostStream };
                    }
                    return Offer::Release;
                };
                Some((unread, unread.saturating_sub(self.promised.get(name).copied().unwrap_or(0))))
            }
        };
        let Some(counts) = counts else {
            if is_new {
                return Offer::Release;
            }
            demand.state = State::Ignored;
            return Offer::Nothing;
        };
        demand.state = State::Waiting;
        match counts {
            (0, _) => {
                demand.has_waited = true;
                Offer::Nothing
            }
            (_, 0) => Offer::Taken,
            _ if self.leader_for(demand).is_some_and(|it| demand.may_overtake(it)) => {
                // Those after it must not get ahead either.
                self.set_aside(&demand.wanted, usize::MAX);
                Offer::Taken
            }
            _ => {
                self.reserve(demand);
                Offer::Release
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Offer::*, *};
    use crate::{Change, Command, Environment, Operation};

    fn supply(line: &'static str) -> Supply {
        let command = Command::new(line.split(' ').map(Into::into).collect()).unwrap();
        let operation = Operation::of_command(command).unwrap();
        let outcome = operation.apply(None, &Environment::new(0, 0)).unwrap();
        let Change::Put(value) = outcome.change else { panic!("{line} stores nothing") };
        Supply::of(Some(&value))
    }

    #[test]
    fn a_value_releases_waiters_until_its_elements_are_promised() {
        let mut supply = supply("RPUSH k a b c d e");
        supply.reserve(&Demand::elements(ValueType::List, 1));
        supply.reserve(&Demand::elements(ValueType::SortedSet, 9));
        let offers =
            [1, 2, 5, 1].map(|it| supply.offer(&mut Demand::elements(ValueType::List, it)));
        assert_eq!(offers, [Release, Release, Release, Taken]);
    }

    #[test]
    fn only_commands_of_the_same_form_run_beside_one_that_has_waited() {
        let pop = |count| Demand::elements(ValueType::List, count);
        for other in [pop(10), pop(1).with_transaction(true)] {
            let mut demands = [pop(1), pop(1), other, pop(1)];
            let offers = |mut supply: Supply, demands: &mut [Demand; 4]| {
                demands.each_mut().map(|it| supply.offer(it))
            };
            let full = || supply("RPUSH k 1 2 3 4 5 6 7 8 9 10 11 12 13");
            assert_eq!(offers(full(), &mut demands.clone()), [Release; 4], "a backlog");
            assert_eq!(offers(Supply::of(None), &mut demands), [Nothing; 4]);
            assert_eq!(offers(full(), &mut demands), [Release, Release, Taken, Taken]);
        }
    }

    #[test]
    fn another_type_releases_only_a_command_that_has_not_waited() {
        let mut demand = Demand::elements(ValueType::List, 1);
        assert_eq!(supply("SET k v").offer(&mut demand), Release);
        assert_eq!(Supply::of(None).offer(&mut demand), Nothing);
        assert_eq!(supply("ZADD k 1 a").offer(&mut demand), Nothing);
        assert!(demand.is_ignored());
        assert_eq!(supply("RPUSH k a").offer(&mut demand), Release);
        assert!(!demand.is_ignored());
    }
}
