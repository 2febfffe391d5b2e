//! One share of the ledger: its reservations, and whose turn is next.
//!
//! - Work starts while the share is not used up, whatever its size. Large work therefore cannot starve.
//! - The token that holds the least goes first, and its claims go in the order of their arrival.
//! - Small work has a reserve, so that it does not wait behind large work.
//! - Partial requests could fill their share and wait for each other. The last third is an *overdraft*, which goes only to a buffer's
//!   final size.
//! - So could connections that keep some replies while they wait for others. One of them at a time is *favored*, and runs its
//!   requests one by one beyond the limit.
//! - The replies of slow readers move out of the share, into memory that the ledger lends.

use std::collections::{BTreeMap, VecDeque};

use super::Share;
use crate::api::memory::{Pressure, Sender};

/// A reservation is small up to this fraction of its share.
const SMALL_DIVISOR: usize = 64;
/// The size of the reserve for small reservations, as a fraction of the share.
const RESERVE_DIVISOR: usize = 4;
/// A token that holds less than this fraction of the limit may exceed the limit by half, so that no other token can shut it out.
const TOKEN_DIVISOR: usize = 4;
/// The size of the overdraft, as a fraction of the share.
const OVERDRAFT_DIVISOR: usize = 3;
/// The most that a favored connection adds: the largest reply, and those behind it.
const FAVORED_BYTES: usize = 80 << 20;
/// The largest message, with its channel and a few small ones beside it.
const MESSAGE_BYTES: usize = quorate_record::MAX_VALUE_BYTES + (256 << 10);
/// A reader is slow if its replies outlast this many reviews. One that has stalled while others wait is disconnected earlier.
const SLOW_REVIEWS: u8 = 3;

#[derive(Debug)]
pub(super) struct Account {
    share: Share,
    capacity_bytes: usize,
    /// Large work starts while less than this is in use.
    limit_bytes: usize,
    /// The most for `limit_bytes`, whatever the capacity is.
    max_limit_bytes: usize,
    favored_bytes: usize,
    held: BTreeMap<u64, Reservation>,
    /// The sums of `held`, by [`Pool`].
    pool_bytes: [usize; 4],
    tokens: BTreeMap<u32, TokenUse>,
    /// In the order of arrival.
    waiting: VecDeque<Claim>,
    /// Whether something has changed since the waiting claims were last examined.
    may_grant: bool,
    turns: u64,
    favored: Option<Favored>,
}

/// A request for a reservation, which replaces any that its holder has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim {
    id: u64,
    bytes: usize,
    final_bytes: usize,
    /// Whether a front end holds the memory, and not running work of the node.
    is_buffer: bool,
}

#[derive(Clone, Copy, Debug)]
struct Reservation {
    bytes: usize,
    pool: Pool,
    is_buffer: bool,
    /// The number of reviews since it last grew.
    age: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pool {
    Large,
    Small,
    Overdraft,
    /// It does not count toward the share.
    Loan,
}

/// The lesser of two is next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct TokenUse {
    bytes: usize,
    last_turn: u64,
}

#[derive(Clone, Copy, Debug)]
struct Favored {
    sender: Sender,
    /// What its connection held when it was chosen. Another one can be chosen once it is back at this size.
    from_bytes: usize,
}

/// Why a waiting claim may proceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    Room,
    Overdraft,
    Favor,
}

impl Claim {
    pub(super) const fn of_work(id: u64, bytes: usize) -> Self {
        Self { id, bytes, final_bytes: bytes, is_buffer: false }
    }

    pub(crate) const fn of_buffer(id: u64, bytes: usize, final_bytes: usize) -> Self {
        Self { id, bytes, final_bytes, is_buffer: true }
    }
}

impl Reservation {
    fn share_bytes(&self) -> usize {
        if self.pool == Pool::Loan { 0 } else { self.bytes }
    }
}

/// Changes.
impl Account {
    pub(super) fn new(share: Share, capacity_bytes: usize) -> Self {
        let mut account = Self {
            share,
            capacity_bytes,
            limit_bytes: capacity_bytes,
            max_limit_bytes: usize::MAX,
            favored_bytes: FAVORED_BYTES,
            held: BTreeMap::new(),
            pool_bytes: [0; 4],
            tokens: BTreeMap::new(),
            waiting: VecDeque::new(),
            may_grant: false,
            turns: 0,
            favored: None,
        };
        account.set_limit(usize::MAX);
        account
    }

    pub(super) fn set_limit(&mut self, bytes: usize) {
        self.max_limit_bytes = bytes;
        self.limit_bytes = bytes.min(self.capacity_bytes - self.overdraft_bytes()).max(1);
        self.note_change();
    }

    /// Changes the capacity, and keeps all reservations. `ledger_bytes` is the memory of the whole ledger.
    pub(super) fn resize(&mut self, capacity_bytes: usize, ledger_bytes: usize) {
        self.capacity_bytes = capacity_bytes;
        self.favored_bytes = FAVORED_BYTES.min(ledger_bytes);
        self.set_limit(self.max_limit_bytes);
    }

    /// Ages the buffers, and moves the old ones out of the share until `max_bytes` are lent.
    pub(super) fn lend_to_slow_readers(&mut self, max_bytes: usize) {
        let buffers = self.held.iter().filter(|(_, it)| it.is_buffer && it.pool != Pool::Loan);
        for (id, old) in buffers.map(|(id, it)| (*id, *it)).collect::<Vec<_>>() {
            let moves = old.age >= SLOW_REVIEWS && self.lent_bytes() + old.bytes <= max_bytes;
            let pool = if moves { Pool::Loan } else { old.pool };
            self.replace(id, Reservation { pool, age: old.age.saturating_add(1), ..old });
        }
        self.note_change();
    }

    /// Grants a claim, or queues it and returns `false`.
    pub(super) fn claim(&mut self, claim: Claim) -> bool {
        if claim.is_buffer {
            self.stop_waiting(claim.id);
        }
        let has_room = self.has_room(claim);
        if has_room {
            self.insert(claim, self.pool_of(claim))
        } else {
            self.waiting.push_back(claim)
        }
        self.note_change();
        has_room
    }

    pub(super) fn set(&mut self, claim: Claim) {
        self.stop_waiting(claim.id);
        let Claim { id, bytes, is_buffer, .. } = claim;
        let (pool, age) = match self.held.get(&id) {
            Some(old) if old.pool == Pool::Overdraft => (old.pool, 0),
            Some(old) if old.pool == Pool::Loan && bytes <= old.bytes => (old.pool, old.age),
            old => (self.pool_of(claim), old.filter(|it| bytes <= it.bytes).map_or(0, |it| it.age)),
        };
        self.replace(id, Reservation { bytes, pool, is_buffer, age });
        self.note_change();
    }

    pub(super) fn try_resize(&mut self, claim: Claim) -> bool {
        let held = self.remove(claim.id);
        let fits = held.is_some_and(|it| claim.bytes <= it.bytes) || self.has_room(claim);
        if fits {
            self.set(claim);
        } else if let Some(Reservation { bytes, pool, .. }) = held {
            self.insert(Claim { bytes, ..claim }, pool);
        }
        fits
    }

    pub(super) fn release(&mut self, id: u64) {
        // Only a buffer can hold and wait at the same time.
        if self.remove(id).is_none_or(|it| it.is_buffer) {
            self.stop_waiting(id);
        }
        self.note_change();
    }

    /// Grants the next waiting claim that may proceed, and returns its holder.
    pub(super) fn grant_next(&mut self) -> Option<u64> {
        let Some((place, turn)) = self.next_turn() else {
            self.may_grant = false;
            return None;
        };
        let claim = self.waiting.remove(place)?;
        let sender = self.sender_of(claim.id);
        if turn == Turn::Favor && self.current_favored().is_none() {
            self.favored = Some(Favored { sender, from_bytes: self.connection_bytes(sender) });
        }
        self.turns += 1;
        self.tokens.entry(sender.token()).or_default().last_turn = self.turns;
        let pool = if turn == Turn::Overdraft { Pool::Overdraft } else { self.pool_of(claim) };
        // While memory is short, a few complete requests are worth more than many partial ones.
        self.insert(Claim { bytes: claim.final_bytes, ..claim }, pool);
        Some(claim.id)
    }

    fn note_change(&mut self) {
        self.may_grant = !self.waiting.is_empty();
        self.favored = self.current_favored();
    }

    fn stop_waiting(&mut self, id: u64) {
        if let Some(place) = self.waiting.iter().position(|it| it.id == id) {
            self.waiting.remove(place);
        }
    }

    fn insert(&mut self, Claim { id, bytes, is_buffer, .. }: Claim, pool: Pool) {
        self.replace(id, Reservation { bytes, pool, is_buffer, age: 0 });
    }

    fn replace(&mut self, id: u64, reservation: Reservation) {
        self.remove(id);
        self.held.insert(id, reservation);
        self.pool_bytes[reservation.pool as usize] += reservation.bytes;
        self.tokens.entry(self.sender_of(id).token()).or_default().bytes +=
            reservation.share_bytes();
    }

    fn remove(&mut self, id: u64) -> Option<Reservation> {
        let reservation = self.held.remove(&id)?;
        self.pool_bytes[reservation.pool as usize] -= reservation.bytes;
        self.tokens.entry(self.sender_of(id).token()).or_default().bytes -=
            reservation.share_bytes();
        Some(reservation)
    }
}

/// The rules.
impl Account {
    /// Whether a new claim need not queue.
    pub(super) fn has_room(&self, claim: Claim) -> bool {
        (self.waiting.is_empty() && self.used_bytes() < self.limit_bytes)
            || self.fits_reserve(claim)
    }

    /// The place in the queue of a claim that may proceed.
    fn next_turn(&self) -> Option<(usize, Turn)> {
        let token_use = |claim: &Claim| {
            self.tokens.get(&self.sender_of(claim.id).token()).copied().unwrap_or_default()
        };
        let claims = || self.waiting.iter().enumerate();
        let (place, first) = claims().min_by_key(|(_, it)| token_use(it))?;
        let is_shut_out = token_use(first).bytes < self.limit_bytes / TOKEN_DIVISOR
            && self.fits_margin(first.final_bytes);
        if self.used_bytes() < self.limit_bytes || is_shut_out {
            return Some((place, Turn::Room));
        }
        if let Some((place, _)) = claims().find(|(_, it)| self.fits_reserve(**it)) {
            return Some((place, Turn::Room));
        }
        if self.pool_bytes[Pool::Overdraft as usize] < self.overdraft_bytes() {
            let large = claims().filter(|(_, it)| !self.is_small(it.final_bytes));
            return Some((large.min_by_key(|(_, it)| token_use(it))?.0, Turn::Overdraft));
        }
        claims().find(|(_, it)| self.may_be_favored(it.id)).map(|(place, _)| (place, Turn::Favor))
    }

    /// Whether the margin for tokens that hold little has room. One token's work cannot use it up, however large it is.
    fn fits_margin(&self, bytes: usize) -> bool {
        let used = self.used_bytes();
        let margin = self.limit_bytes / 2;
        let of_largest = || self.tokens.values().map(|it| it.bytes).max().unwrap_or(0);
        used < self.limit_bytes + margin + self.overdraft_bytes()
            || used - of_largest() + bytes <= margin
    }

    fn fits_reserve(&self, claim: Claim) -> bool {
        self.pool_bytes[Pool::Small as usize] < self.capacity_bytes / RESERVE_DIVISOR
            && self.pool_of(claim) == Pool::Small
    }

    /// Many small replies add up to a large one, so they are small only while their connection holds little.
    fn pool_of(&self, Claim { id, final_bytes, .. }: Claim) -> Pool {
        let others = self.of_connection(self.sender_of(id)).filter(|(other, _)| **other != id);
        let is_small = self.is_small(final_bytes)
            && self.is_small(final_bytes + others.map(|(_, it)| it.bytes).sum::<usize>());
        if is_small { Pool::Small } else { Pool::Large }
    }

    /// Whether the holder's connection keeps replies, has nothing running that could let it send them, and no other one is favored.
    fn may_be_favored(&self, id: u64) -> bool {
        let sender = self.sender_of(id);
        let may_continue = |it: Favored| {
            it.sender == sender
                && self.connection_bytes(sender) <= it.from_bytes + self.favored_bytes
        };
        self.favored.is_none_or(may_continue)
            && self.connection_bytes(sender) > 0
            && self.of_connection(sender).all(|(_, it)| it.is_buffer)
    }

    fn current_favored(&self) -> Option<Favored> {
        self.favored.filter(|it| {
            self.used_bytes() >= self.limit_bytes
                && self.connection_bytes(it.sender) > it.from_bytes
        })
    }

    /// Whether another connection than that of this buffer waits. Publishers do not queue here, so they want room in advance.
    pub(super) fn is_wanted(&self, id: u64) -> bool {
        match self.share {
            Share::Messages => self.pressure(id) >= Pressure::High,
            _ => self.waiting.iter().any(|it| Sender::of(it.id) != Sender::of(id)),
        }
    }

    pub(super) fn pressure(&self, id: u64) -> Pressure {
        let used = self.used_bytes();
        let capacity = self.capacity_bytes;
        let max_bytes = match self.share {
            // A subscriber must survive one message of the largest size, if that takes at most twice the share.
            Share::Messages if capacity >= MESSAGE_BYTES / 2 => capacity.max(MESSAGE_BYTES),
            Share::Messages => capacity,
            _ => capacity + capacity / 2 + self.favored_bytes,
        };
        let is_among_larger = self.held_bytes(id).unwrap_or(0) >= used / self.held.len().max(1) / 2;
        if used > max_bytes && is_among_larger {
            Pressure::Exceeded
        } else if used >= capacity {
            Pressure::Full
        } else if used >= capacity / 3 * 2 || !self.waiting.is_empty() {
            Pressure::High
        } else {
            Pressure::Low
        }
    }
}

/// Queries.
impl Account {
    pub(super) const fn capacity_bytes(&self) -> usize {
        self.capacity_bytes
    }

    pub(super) const fn used_bytes(&self) -> usize {
        let [large, small, overdraft, _] = self.pool_bytes;
        large + small + overdraft
    }

    pub(super) const fn lent_bytes(&self) -> usize {
        self.pool_bytes[Pool::Loan as usize]
    }

    pub(super) fn held_bytes(&self, id: u64) -> Option<usize> {
        self.held.get(&id).map(|it| it.bytes)
    }

    pub(super) const fn is_small(&self, bytes: usize) -> bool {
        bytes <= self.capacity_bytes / SMALL_DIVISOR
    }

    pub(super) const fn may_grant(&self) -> bool {
        self.may_grant
    }

    const fn overdraft_bytes(&self) -> usize {
        match self.share {
            Share::Requests => self.capacity_bytes.div_ceil(OVERDRAFT_DIVISOR),
            _ => 0,
        }
    }

    /// Attempts and rounds have ids of the node's own, and may serve several tokens.
    const fn sender_of(&self, id: u64) -> Sender {
        match self.share {
            Share::Attempts | Share::Rounds => Sender::ANONYMOUS,
            _ => Sender::of(id),
        }
    }

    /// The values and replies that a connection holds.
    fn of_connection(&self, sender: Sender) -> impl Iterator<Item = (&u64, &Reservation)> {
        let has_any = self.share == Share::Values && sender.has_connection();
        has_any.then(|| self.held.range(sender.ids())).into_iter().flatten()
    }

    fn connection_bytes(&self, sender: Sender) -> usize {
        self.of_connection(sender).map(|(_, it)| it.bytes).sum()
    }

    pub(super) fn buffered_bytes(&self, sender: Sender) -> usize {
        self.of_connection(sender).filter(|(_, it)| it.is_buffer).map(|(_, it)| it.bytes).sum()
    }

    pub(super) fn verify(&self, is_open: impl Fn(u64) -> bool) {
        let share = self.share;
        let used = self.used_bytes();
        if used == 0 && self.held.is_empty() && self.waiting.is_empty() {
            return;
        }
        let held: usize = self.held.values().map(Reservation::share_bytes).sum();
        let of_tokens: usize = self.tokens.values().map(|it| it.bytes).sum();
        assert_eq!([held, of_tokens], [used; 2], "the ledger does not add up");
        assert_eq!(self.next_turn(), None, "work waits although {share:?} has room");
        let holders = self.held.iter().map(|(id, it)| (*id, it.is_buffer));
        let mut all = holders.chain(self.waiting.iter().map(|it| (it.id, it.is_buffer)));
        assert!(
            all.all(|(id, is_buffer)| is_buffer || is_open(id)),
            "a reservation of {share:?} has outlasted its work"
        );
    }
}
