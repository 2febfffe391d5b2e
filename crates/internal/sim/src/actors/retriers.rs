//! Clients that send each write with an idempotency key, and repeat it on other nodes until they know its result.
//!
//! They also send copies that nobody needs: while an earlier one is open, and after the result is known. All copies must report the
//! same result, and the final balances must be exactly those of the writes that have succeeded.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_node::{
    BoundedAdd, Command, ItemAction, ItemResult, Rejection, Reply, TransactionCommand,
    TransactionItem, UpdateCommand, UpdateReply,
    internal::{IdempotencyKey, is_marker},
};
use quorate_record::{Key, Version, parse_integer};

use super::Actor;
use crate::{CommandResult, Random, Scenario, Settings, World, network::micros};

const CLIENTS: usize = 4;
const WRITES: usize = 80;
const ACCOUNTS: usize = 3;
const MEAN_THINK: Duration = Duration::from_millis(150);
const MEAN_PATIENCE: Duration = Duration::from_millis(400);
const MEAN_LATENESS: Duration = Duration::from_secs(1);
/// The clients stop well before the first marker expires.
const DURATION_US: u64 = 20_000_000;

pub(crate) struct Retriers {
    random: Random,
    end_us: u64,
    due: BTreeSet<(u64, Task)>,
    writes: Vec<Write>,
    /// The write of each open copy.
    open: BTreeMap<u64, usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    NewWrite,
    /// Sends another copy of this write, unless it has its result.
    Retry(usize),
    /// Sends another copy of it in any case.
    LateCopy(usize),
}

struct Write {
    command: Command,
    /// The amounts that it adds to accounts if it succeeds.
    amounts: Vec<(usize, i64)>,
    result: Option<Reply>,
    /// Whether a copy has reported that it has run itself.
    has_run: bool,
}

pub(crate) fn is_key(key: &Key) -> bool {
    key.as_bytes().starts_with(b"retried/") || is_marker(key)
}

fn account_key(account: usize) -> Key {
    Key::new(format!("retried/{account}")).expect("a short key")
}

impl Actor for Retriers {
    fn next_us(&self) -> Option<u64> {
        self.due.first().map(|(at_us, _)| *at_us).filter(|at_us| *at_us < self.end_us)
    }

    fn act(&mut self, world: &mut World) {
        let index = match self.due.pop_first() {
            Some((_, Task::NewWrite)) if self.writes.len() < WRITES => self.add_write(),
            Some((_, Task::Retry(index))) if self.writes[index].result.is_none() => index,
            Some((_, Task::LateCopy(index))) => index,
            _ => return,
        };
        self.send(index, world);
        self.plan(Task::Retry(index), MEAN_PATIENCE, world);
    }

    fn take_result(&mut self, result: &CommandResult, world: &mut World) -> bool {
        let Some(index) = self.open.remove(&result.request) else { return false };
        world.check_accepted_as_valid(result);
        let (reply, has_run) = match &result.reply {
            Ok(Reply::Replayed(first)) => (&**first, false),
            Ok(
                reply @ (Reply::Updated(_)
                | Reply::NotUpdated(_)
                | Reply::Committed(_)
                | Reply::ItemFailed { .. }),
            ) => (reply, true),
            Ok(Reply::Rejected(Rejection::IdempotencyKeyReused)) => {
                world.breaks(format!("[once] a copy of write {index} counts as another request"));
                return true;
            }
            _ => return true,
        };
        if !has_run {
            world.coverage().count("state: write replayed");
        }
        let write = &mut self.writes[index];
        if write.has_run && has_run {
            world.breaks(format!("[once] write {index} runs twice: {:?}, {reply:?}", write.result));
        }
        write.has_run |= has_run;
        match write.result.replace(reply.clone()) {
            Some(first) if first != *reply => {
                world.breaks(format!("[once] write {index} reports {first:?}, and then {reply:?}"));
            }
            Some(_) => {}
            None => {
                self.plan(Task::NewWrite, MEAN_THINK, world);
                if self.random.chance(0.3) {
                    self.plan(Task::LateCopy(index), MEAN_LATENESS, world);
                }
            }
        }
        true
    }

    fn stop(&mut self) {
        self.end_us = 0;
    }
}

impl Retriers {
    pub(crate) fn new(scenario: &Scenario, settings: Settings, world: &World) -> Self {
        let now_us = world.now_us();
        Self {
            random: Random::stream(scenario.seed, "retriers"),
            end_us: if settings.has_retriers { now_us + DURATION_US } else { 0 },
            due: (now_us..).take(CLIENTS).map(|at_us| (at_us, Task::NewWrite)).collect(),
            writes: Vec::new(),
            open: BTreeMap::new(),
        }
    }

    pub(crate) fn are_answered(&self) -> bool {
        self.open.is_empty()
    }

    pub(crate) fn is_over(&self) -> bool {
        self.next_us().is_none() && self.are_answered()
    }

    /// Sends another copy of each write without a result. Returns whether there was one.
    pub(crate) fn retry_unknown(&mut self, world: &mut World) -> bool {
        let unknown = (0..self.writes.len()).filter(|it| self.writes[*it].result.is_none());
        let unknown: Vec<usize> = unknown.collect();
        unknown.iter().for_each(|index| self.send(*index, world));
        !unknown.is_empty()
    }

    /// Checks the balances and their versions, once every write has a result. Returns whether they could be read.
    pub(crate) fn check_totals(&mut self, world: &mut World) -> bool {
        let get = |account| TransactionItem::new(account_key(account), ItemAction::Get);
        let read = Command::Transaction(TransactionCommand::new((0..ACCOUNTS).map(get).collect()));
        let node = *self.random.pick(&world.members());
        let request = world.submit(node, read);
        let reply = loop {
            match world.take_result(request) {
                Some(result) => break result.reply,
                None => world.step(),
            }
        };
        let Ok(Reply::Committed(results)) = reply else { return false };
        let mut expected = [(0, None); ACCOUNTS];
        for write in &self.writes {
            let Some(version) = write.result.as_ref().and_then(written_version) else { continue };
            for &(account, amount) in &write.amounts {
                let (balance, latest) = expected[account];
                expected[account] = (balance + amount, latest.max(Some(version)));
            }
        }
        let found = results.iter().map(|result| match result {
            ItemResult::Found { value, version, .. } => {
                (parse_integer(value).unwrap_or(i64::MIN), Some(*version))
            }
            _ => (0, None),
        });
        let found: Vec<_> = found.collect();
        if found != expected {
            world.breaks(format!("[once] the accounts have {found:?}, and not {expected:?}"));
        }
        true
    }

    fn plan(&mut self, task: Task, mean_delay: Duration, world: &World) {
        self.due.insert((world.now_us() + 1 + micros(self.random.span(mean_delay)), task));
    }

    fn send(&mut self, index: usize, world: &mut World) {
        let node = *self.random.pick(&world.members());
        self.open.insert(world.submit(node, self.writes[index].command.clone()), index);
    }

    /// Deposits, withdrawals and transfers. The balances stay low, so that many are declined, and would succeed a moment later.
    fn add_write(&mut self) -> usize {
        let index = self.writes.len();
        let from = self.random.index(ACCOUNTS);
        let to = (from + 1) % ACCOUNTS;
        let amount = 1 + self.random.below(100).cast_signed();
        let debit = BoundedAdd::new(-amount, Some(0), None);
        let (command, amounts) = match self.random.index(3) {
            0 => (Command::Update(UpdateCommand::add(account_key(to), amount)), vec![(to, amount)]),
            1 => {
                let withdrawal = UpdateCommand::add_within(account_key(from), debit);
                (Command::Update(withdrawal), vec![(from, -amount)])
            }
            _ => {
                let items = vec![
                    TransactionItem::new(account_key(from), debit.into()),
                    TransactionItem::new(account_key(to), ItemAction::Add(amount)),
                ];
                let transfer = TransactionCommand::new(items);
                (Command::Transaction(transfer), vec![(from, -amount), (to, amount)])
            }
        };
        let key = IdempotencyKey::new(0, index.to_string().as_bytes()).expect("it is short");
        let command = command.with_idempotency_key(key);
        self.writes.push(Write { command, amounts, result: None, has_run: false });
        index
    }
}

fn written_version(reply: &Reply) -> Option<Version> {
    match reply {
        Reply::Updated(UpdateReply { written, .. }) => Some(written.receipt.version),
        Reply::Committed(results) => match results[0] {
            ItemResult::Written { version, .. } => Some(version),
            _ => None,
        },
        _ => None,
    }
}
