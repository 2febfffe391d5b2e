//! Clients whose every write can be recognized in a restored state, and the guarantee that such a state must meet (P16).
//!
//! A *posting* adds a bit of its own to one or more accounts, atomically. A *note* is a plain write of a new key, which may be
//! overwritten or deleted once.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_node::{
    Command, ItemAction, ItemResult, Reply, TransactionCommand, TransactionItem, UpdateCommand,
    WriteCommand,
};
use quorate_record::{Key, Version, parse_integer};

use super::archive::Restored;
use crate::{
    CommandResult, Deadline, Random, Scenario, Settings, World,
    actors::Actor,
    describe::describe_key,
    exceptions::archive::{ArchiveException, MissingRead, MissingWrite},
    network::micros,
};

const CLIENTS: usize = 5;
const DURATION_US: u64 = 12_000_000;
const MEAN_THINK: Duration = Duration::from_millis(90);
/// The accounts of a group share this many bits.
const BITS: usize = 62;
const ACCOUNTS: usize = 4;

pub(crate) struct Ledger {
    random: Random,
    timeout: Duration,
    has_postings: bool,
    end_us: u64,
    /// The idle clients by the time of their next request.
    due: BTreeSet<(u64, usize)>,
    postings: Vec<Posting>,
    notes: Vec<Note>,
    waiting: BTreeMap<u64, (usize, Open)>,
    /// The notes that have been acknowledged, and will be replaced.
    replaceable: Vec<usize>,
}

#[derive(Clone, Copy)]
enum Open {
    Posting(usize),
    Note(usize),
}

/// The Unix times between which a request can have got its version, given the errors of the clocks.
#[derive(Clone, Copy, Debug)]
struct Times {
    start_us: u64,
    earliest_ms: u64,
    /// `None` unless it was acknowledged.
    latest_ms: Option<u64>,
}

#[derive(Debug)]
struct Posting {
    accounts: Vec<usize>,
    times: Times,
    /// The bits that it has seen in any account.
    seen: i64,
    /// The version in the reply to an update of one account.
    update: Option<Version>,
}

#[derive(Debug)]
struct Note {
    /// The index of the first note of its key.
    key: usize,
    is_delete: bool,
    times: Times,
    version: Option<Version>,
    is_sloppy: bool,
    is_replaced: bool,
}

pub(crate) fn is_key(key: &Key) -> bool {
    key.as_bytes().starts_with(b"ledger/")
}

pub(super) fn is_account(key: &Key) -> bool {
    key.as_bytes().starts_with(b"ledger/account")
}

fn account_key(group: usize, account: usize) -> Key {
    Key::new(format!("ledger/account{group}.{account}")).expect("a short key")
}

fn note_key(number: usize) -> Key {
    Key::new(format!("ledger/note{number}")).expect("a short key")
}

impl Actor for Ledger {
    fn next_us(&self) -> Option<u64> {
        self.due.first().map(|(at_us, _)| *at_us).filter(|at_us| *at_us < self.end_us)
    }

    fn act(&mut self, world: &mut World) {
        let Some((_, client)) = self.due.pop_first() else { return };
        let times = Times {
            start_us: world.now_us(),
            earliest_ms: world.clock_range_ms().0,
            latest_ms: None,
        };
        let (mut command, open) = if self.has_postings && self.random.chance(0.65) {
            self.post(times)
        } else {
            self.write_note(times)
        };
        command.options_mut().expect("it is a client's").timeout = Some(self.timeout);
        let node = *self.random.pick(&world.members());
        let request = world.submit_with_deadline(node, command, Deadline::after(self.timeout));
        self.waiting.insert(request, (client, open));
    }

    fn take_result(&mut self, result: &CommandResult, world: &mut World) -> bool {
        let Some((client, open)) = self.waiting.remove(&result.request) else { return false };
        world.check_accepted_as_valid(result);
        let latest_ms = Some(world.clock_range_ms().1);
        let bits = |value: Option<&[u8]>| value.and_then(parse_integer).unwrap_or(0);
        match (open, &result.reply) {
            (Open::Posting(index), Ok(Reply::Updated(reply))) => {
                let posting = &mut self.postings[index];
                posting.times.latest_ms = latest_ms;
                posting.seen = bits(reply.value.as_deref());
                posting.update = Some(reply.written.receipt.version);
            }
            (Open::Posting(index), Ok(Reply::Committed(results))) => {
                let seen = results.iter().map(|result| match result {
                    ItemResult::Found { value, .. } => bits(Some(value)),
                    ItemResult::Written { value, .. } => bits(value.as_deref()),
                    _ => 0,
                });
                let posting = &mut self.postings[index];
                posting.times.latest_ms = latest_ms;
                posting.seen = seen.fold(0, |all, it| all | it);
            }
            (Open::Note(index), Ok(Reply::Written(written))) => {
                let note = &mut self.notes[index];
                note.times.latest_ms = latest_ms;
                note.version = Some(written.receipt.version);
                note.is_sloppy = written.receipt.sloppy;
                self.replaceable
                    .extend((note.key == index && self.random.chance(0.4)).then_some(index));
            }
            _ => {}
        }
        self.due.insert((world.now_us() + 1 + micros(self.random.span(MEAN_THINK)), client));
        true
    }

    fn stop(&mut self) {
        self.end_us = 0;
    }
}

impl Ledger {
    pub(crate) fn new(scenario: &Scenario, settings: Settings, world: &World) -> Self {
        let start_us = world.now_us() + super::START_US;
        Self {
            random: Random::stream(scenario.seed, "ledger"),
            timeout: scenario.timeout,
            has_postings: settings.has_transactions,
            end_us: if settings.has_follower { start_us + DURATION_US } else { 0 },
            due: (0..CLIENTS).map(|client| (start_us, client)).collect(),
            postings: Vec::new(),
            notes: Vec::new(),
            waiting: BTreeMap::new(),
            replaceable: Vec::new(),
        }
    }

    pub(crate) fn are_answered(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn is_over(&self) -> bool {
        self.next_us().is_none() && self.are_answered()
    }

    fn post(&mut self, times: Times) -> (Command, Open) {
        let index = self.postings.len();
        let key = |account| account_key(index / BITS, account);
        let bit = 1 << (index % BITS);
        let first = self.random.index(ACCOUNTS);
        let count = 1 + self.random.index(3);
        let accounts: Vec<usize> = (first..first + count).map(|it| it % ACCOUNTS).collect();
        let adds = accounts.iter().map(|it| TransactionItem::new(key(*it), ItemAction::Add(bit)));
        let read = TransactionItem::new(key((first + count) % ACCOUNTS), ItemAction::Get);
        let command = match (count, self.random.chance(0.3)) {
            (1, false) => Command::Update(UpdateCommand::add(key(first), bit)),
            (_, reads) => Command::Transaction(TransactionCommand::new(
                adds.chain(reads.then_some(read)).collect(),
            )),
        };
        self.postings.push(Posting { accounts, times, seen: 0, update: None });
        (command, Open::Posting(index))
    }

    fn write_note(&mut self, times: Times) -> (Command, Open) {
        let index = self.notes.len();
        let replaced = self.random.chance(0.5).then(|| self.replaceable.pop()).flatten();
        replaced.into_iter().for_each(|it| self.notes[it].is_replaced = true);
        let key = replaced.unwrap_or(index);
        let is_delete = replaced.is_some() && self.random.chance(0.5);
        self.notes.push(Note {
            key,
            is_delete,
            times,
            version: None,
            is_sloppy: false,
            is_replaced: false,
        });
        // The padding fills segments, so that compaction has work.
        let value = (!is_delete).then(|| format!("{index:<600}").into());
        (Command::Write(WriteCommand::new(note_key(key), value)), Open::Note(index))
    }

    /// Checks a restored state against the guarantee.
    pub(super) fn check(&self, restored: &Restored, world: &mut World) -> Result<(), String> {
        for (group, postings) in self.postings.chunks(BITS).enumerate() {
            check_postings(group, postings, restored, world)?;
        }
        let Some(at_ms) = restored.at_s.map(|at_s| 1_000 * at_s) else { return Ok(()) };
        let mut by_key: BTreeMap<usize, Vec<(usize, &Note)>> = BTreeMap::new();
        self.notes.iter().enumerate().for_each(|it| by_key.entry(it.1.key).or_default().push(it));
        by_key.into_iter().try_for_each(|(key, notes)| {
            check_notes(&note_key(key), &notes, at_ms, restored, world)
        })
    }
}

impl Times {
    fn is_before(self, at_ms: u64) -> bool {
        self.latest_ms.is_some_and(|ms| ms < at_ms)
    }

    const fn is_after(self, at_ms: u64) -> bool {
        self.earliest_ms >= at_ms
    }
}

fn check_postings(
    group: usize,
    postings: &[Posting],
    restored: &Restored,
    world: &mut World,
) -> Result<(), String> {
    let balances: [i64; ACCOUNTS] = std::array::from_fn(|account| {
        let values = restored.state.get(&account_key(group, account));
        values.and_then(|values| parse_integer(&values[0].value)).unwrap_or(0)
    });
    let all = balances.iter().fold(0, |all, it| all | it);
    for (number, posting) in postings.iter().enumerate() {
        let bit = 1 << number;
        let at_ms = restored.at_s.map(|at_s| 1_000 * at_s);
        let is_whole =
            (0..ACCOUNTS).all(|it| (balances[it] & bit != 0) == posting.accounts.contains(&it));
        let lacks_read = all & bit != 0 && posting.seen & !all != 0;
        let read = MissingRead { update: posting.update.map(|it| it.timestamp), cut: restored.cut };
        let exception = read.exception().filter(|_| lacks_read);
        if let Some(exception) = exception {
            world.coverage().count(exception.name());
        }
        let what = match all & bit != 0 {
            true if !is_whole => "is restored in part",
            true if lacks_read && exception.is_none() => "is restored without one that it has read",
            true if at_ms.is_some_and(|ms| posting.times.is_after(ms)) => {
                "is restored, and began later"
            }
            false if at_ms.is_some_and(|ms| posting.times.is_before(ms)) => {
                "is missing, and was acknowledged"
            }
            _ => continue,
        };
        return Err(format!(
            "posting {bit} of group {group} {what}: {posting:?}, balances {balances:?}"
        ));
    }
    Ok(())
}

/// The key must have the effect of a note that had begun, and that no acknowledged one hides.
fn check_notes(
    key: &Key,
    notes: &[(usize, &Note)],
    at_ms: u64,
    restored: &Restored,
    world: &mut World,
) -> Result<(), String> {
    let values = restored.state.get(key).map(|values| &values[0].value);
    let found = values.and_then(|value| parse_integer(value.trim_ascii_end()));
    let is_explained = |is_required: &dyn Fn(&Note) -> bool| {
        let required =
            notes.iter().filter(|(_, it)| is_required(it)).filter_map(|(_, it)| it.version).max();
        let explains = |(index, note): &(usize, &Note)| {
            !note.times.is_after(at_ms)
                && note.version.is_none_or(|it| Some(it) >= required)
                && found == i64::try_from(*index).ok().filter(|_| !note.is_delete)
        };
        notes.iter().any(explains) || (found.is_none() && required.is_none())
    };
    if is_explained(&|note| note.times.is_before(at_ms)) {
        return Ok(());
    }
    let may_be_missing = |&Note { is_sloppy, is_replaced, times, .. }: &Note| {
        let precedes_chain = times.start_us < restored.chain_us;
        MissingWrite { is_sloppy, is_replaced, precedes_chain }.exception().is_some()
    };
    if is_explained(&|note| note.times.is_before(at_ms) && !may_be_missing(note)) {
        world.coverage().count(ArchiveException::UnarchivedHint.name());
        return Ok(());
    }
    Err(format!("{} has note {found:?} of {notes:?}", describe_key(key)))
}
