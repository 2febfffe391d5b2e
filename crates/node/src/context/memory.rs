//! The ledger of the memory that requests in flight hold or wait for (`docs/design/memory.md`).
//!
//! Each stage of a request has a [`Share`]. Work waits only for a later share than those that it holds, so the shares cannot
//! deadlock. [`account`] has the rules within one, and [`loans`] those for their total size.
//!
//! In sixteenths of the ledger, request bodies get 3, large values 4, and writes on their way to the logs 1. The small values of
//! transactions without locks, those with locks, the copies of rounds, and the backlogs of subscribers get 2 each. The pages that
//! commands hold get 1 more, from the margin.

mod account;
mod loans;
mod sizes;
#[cfg(test)]
mod tests;

use quorate_record::Key;

pub(crate) use self::account::Claim;
pub use self::sizes::RecordSizes;
use self::{account::Account, loans::Loans, sizes::Sizes};
use super::{Context, transaction_sizes::TransactionSizes};
use crate::{
    Capacity, Rejection,
    api::memory::{Buffer, NodeMemory, Pressure, Sender},
};

/// A value that is read may come from two replicas, and may be copied into its reply.
pub(crate) const READ_COPIES: usize = 2;
/// A new value is in its request and in its record.
const WRITE_COPIES: usize = 2;
/// A decoded collection of short members takes about this many times its stored size.
pub(crate) const DECODED_COPIES: usize = 8;
/// The same, together with its part of a union.
pub(crate) const UNION_COPIES: usize = 24;
/// A job has its stored values, its decoded ones and its results, which get equal parts of the memory.
pub(crate) const JOB_PARTS: usize = 3;
/// The small values of a transaction count as a large one once they add up to this many times the threshold.
pub(crate) const SMALL_VALUES: usize = 16;

/// A part of [`Limits::request_bytes`](crate::Limits::request_bytes).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Share {
    /// For requests as front ends receive them, by the id of the buffer.
    Requests,
    /// For large values from before their read until the client has them, by the id of the request and then of the buffer.
    Values,
    /// For large values on their way to the logs, by the id of the request.
    Writes,
    /// For the small values of transactions without locks, by the id of the request.
    Readers,
    /// For the small values of attempts with locks, by the id of the attempt.
    Attempts,
    /// For the copies that a round makes, by the id of its swap. Rounds also serve the clients of peers.
    Rounds,
    /// For the backlogs of subscribers, by the id of the buffer. Nothing waits for it.
    Messages,
    /// For the pages that commands on large collections hold, by the id of their load.
    Pages,
}

/// The work that a reservation belongs to.
pub(crate) type Holder = (Share, u64);

/// Who holds how many bytes, and who waits.
#[derive(Debug)]
pub(crate) struct Ledger {
    accounts: [Account; Share::ALL.len()],
    pub(crate) sizes: Sizes,
    pub(crate) transactions: TransactionSizes,
    pub(crate) plan: NodeMemory,
    /// The most that the shares add up to.
    max_bytes: usize,
    loans: Loans,
}

impl Share {
    pub(crate) const ALL: [Self; 8] = [
        Self::Requests,
        Self::Values,
        Self::Writes,
        Self::Readers,
        Self::Attempts,
        Self::Rounds,
        Self::Messages,
        Self::Pages,
    ];

    fn part_of(self, capacity_bytes: usize) -> usize {
        (capacity_bytes / 16 * self.sixteenths()).max(1)
    }

    const fn sixteenths(self) -> usize {
        match self {
            Self::Values => 4,
            Self::Requests => 3,
            Self::Readers | Self::Attempts | Self::Rounds | Self::Messages => 2,
            Self::Writes => 1,
            // This comes out of the margin, so that a node without large collections loses nothing.
            Self::Pages => 1,
        }
    }
}

impl From<Buffer> for Share {
    fn from(buffer: Buffer) -> Self {
        match buffer {
            Buffer::Requests => Self::Requests,
            Buffer::Replies => Self::Values,
            Buffer::Messages => Self::Messages,
        }
    }
}

impl Ledger {
    pub(crate) fn new(capacity_bytes: usize) -> Self {
        let account = |it: Share| Account::new(it, it.part_of(capacity_bytes));
        Self {
            accounts: Share::ALL.map(account),
            sizes: Sizes::default(),
            transactions: TransactionSizes::default(),
            plan: NodeMemory::FULL,
            max_bytes: capacity_bytes,
            loans: Loans::default(),
        }
    }

    pub(crate) const fn capacity_bytes(&self, share: Share) -> usize {
        self.accounts[share as usize].capacity_bytes()
    }

    pub(crate) const fn used_bytes(&self, share: Share) -> usize {
        self.accounts[share as usize].used_bytes()
    }

    /// Lets large work start only while less than this much of a share is in use.
    pub(crate) fn set_limit(&mut self, share: Share, bytes: usize) {
        self.accounts[share as usize].set_limit(bytes);
    }

    pub(crate) fn held_bytes(&self, (share, id): Holder) -> Option<usize> {
        self.accounts[share as usize].held_bytes(id)
    }

    /// Whether work of this size does not wait behind large work.
    pub(crate) const fn is_small(&self, share: Share, bytes: usize) -> bool {
        self.accounts[share as usize].is_small(bytes)
    }

    /// Whether new work of this size may start now.
    pub(crate) fn has_room(&self, share: Share, bytes: usize) -> bool {
        self.accounts[share as usize].has_room(Claim::of_work(0, bytes))
    }

    /// Whether the replies that a connection has not sent take an eighth of their share.
    pub(crate) fn holds_many_replies(&self, sender: Sender) -> bool {
        let account = &self.accounts[Share::Values as usize];
        account.buffered_bytes(sender) > account.capacity_bytes() / 8
    }

    pub(crate) fn is_wanted(&self, (share, id): Holder) -> bool {
        self.accounts[share as usize].is_wanted(id)
    }

    pub(crate) fn pressure(&self, (share, id): Holder) -> Pressure {
        self.accounts[share as usize].pressure(id)
    }

    /// Sets a reservation whether or not there is room, for work that must not wait.
    pub(crate) fn set(&mut self, (share, id): Holder, bytes: usize) {
        self.accounts[share as usize].set(Claim::of_work(id, bytes));
    }

    /// Like [`set`](Self::set), for memory that a front end holds and will release.
    pub(crate) fn set_buffer(&mut self, (share, id): Holder, bytes: usize) {
        self.accounts[share as usize].set(Claim::of_buffer(id, bytes, bytes));
    }

    /// Changes a reservation, unless it grows and there is no room. Returns whether it has changed.
    pub(crate) fn try_resize(&mut self, (share, id): Holder, bytes: usize) -> bool {
        self.accounts[share as usize].try_resize(Claim::of_work(id, bytes))
    }

    /// Ends a reservation, and the wait for one.
    pub(crate) fn release(&mut self, (share, id): Holder) {
        self.accounts[share as usize].release(id);
    }

    /// Whether [`poll_granted`](Self::poll_granted) may have a result.
    #[inline]
    pub(crate) fn may_grant(&self, shares: &[Share]) -> bool {
        shares.iter().any(|it| self.accounts[*it as usize].may_grant())
    }

    /// Grants the next waiting claim that fits in one of `shares`, and returns its holder.
    #[inline]
    pub(crate) fn poll_granted(&mut self, shares: &[Share]) -> Option<Holder> {
        shares.iter().find_map(|&share| {
            let account = &mut self.accounts[share as usize];
            if account.may_grant() { Some((share, account.grant_next()?)) } else { None }
        })
    }

    /// Checks the sums, that nobody waits in vain, and that all work that holds or waits is still `is_open`.
    pub(crate) fn verify(&self, is_open: impl Fn(Holder) -> bool) {
        for (share, account) in Share::ALL.into_iter().zip(&self.accounts) {
            account.verify(|id| is_open((share, id)));
        }
    }
}

impl Context<'_> {
    /// The memory without which a write of this size cannot run.
    ///
    /// It counts once per replica, because a node also buffers the writes that its peers coordinate.
    pub(crate) fn memory_for_write(&self, bytes: usize) -> usize {
        WRITE_COPIES * self.ring.owners() * bytes
    }

    /// Checks that a request would fit if it ran alone.
    pub(crate) fn check_fits(&mut self, needed_bytes: usize) -> Result<(), Rejection> {
        let available_bytes = self.memory.pool_bytes();
        if needed_bytes > available_bytes {
            self.note_full(Capacity::RequestBytes);
            return Err(Rejection::ExceedsMemory { needed_bytes, available_bytes });
        }
        Ok(())
    }

    /// Reserves memory for work that holds none. Returns `false` if it has to wait until the ledger [grants](Ledger::poll_granted) it.
    pub(crate) fn reserve_memory(&mut self, (share, id): Holder, bytes: usize) -> bool {
        self.claim_memory(share, Claim::of_work(id, bytes))
    }

    /// Like [`reserve_memory`](Self::reserve_memory), for any claim.
    pub(crate) fn claim_memory(&mut self, share: Share, claim: Claim) -> bool {
        let is_granted = self.memory.accounts[share as usize].claim(claim);
        if !is_granted {
            self.note_full(Capacity::RequestBytes);
        }
        is_granted
    }

    /// Ends the reservations of a client's request with its reply.
    pub(crate) fn count_until_reply(&mut self, request: u64) {
        self.routing.delivery(request).holds_memory = true;
    }

    /// Raises the reservation of a running request for values whose size was not known. Returns `false` if there is no room. The
    /// request must then [start again](crate::request::report::Report::NeedsMemory).
    pub(crate) fn hold_values(&mut self, request: u64, bytes: usize) -> bool {
        let holder = (Share::Values, request);
        // Without some slack, a value that keeps growing could be read again and again.
        if self.memory.held_bytes(holder).is_some_and(|held| bytes <= held + held / 4) {
            return true;
        }
        let has_room = self.memory.try_resize(holder, bytes);
        if has_room {
            self.count_until_reply(request)
        } else {
            self.note_full(Capacity::RequestBytes)
        }
        has_room
    }

    /// Notes that the connection of a request belongs to another node of the process.
    pub(crate) fn mark_for_neighbor(&mut self, request: u64) {
        self.routing.delivery(request).is_for_neighbor = true;
    }

    /// Whether this ledger counts the reply to a request until its client has read it.
    pub(crate) fn can_hold_reply(&self, request: u64) -> bool {
        !self.routing.is_for_neighbor(request)
    }

    /// Like [`hold_values`](Self::hold_values), for the one value that a client's read has found.
    #[inline]
    pub(crate) fn hold_value(&mut self, request: u64, key: &Key, bytes: usize) -> bool {
        if !self.memory.sizes.is_large(bytes) {
            return true;
        }
        self.learn_size(key, bytes);
        self.hold_values(request, READ_COPIES * bytes)
    }

    /// The size of a key's value if that is known to be large, and otherwise 0.
    #[inline]
    pub(crate) fn large_bytes(&self, key: &Key) -> usize {
        self.memory.sizes.large_bytes(key, self.now.instant)
    }

    /// Like [`large_bytes`](Self::large_bytes), but also for the small values that this node stores.
    pub(crate) fn expected_bytes(&self, key: &Key) -> usize {
        self.large_bytes(key).max(self.memory.sizes.stored_bytes(key))
    }

    /// Notes the size of a value that a replica has sent. Returns whether it is large, and more than twice what was expected.
    #[inline]
    pub(crate) fn learn_size(&mut self, key: &Key, bytes: usize) -> bool {
        self.memory.sizes.is_large(bytes) && self.memory.sizes.learn(key, bytes, self.now.instant)
    }

    /// The probable size of a value that a replica had no room to send; `None` if nothing suggests that it is large.
    pub(crate) fn guess_size(&mut self, key: &Key) -> Option<usize> {
        self.memory.sizes.guess(key, self.now.instant)
    }
}
