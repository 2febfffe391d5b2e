//! The memory that the ledger borrows from the keys, and lends to scripts, slow readers, send queues and the cache of
//! pages (`docs/design/memory.md`).

use std::time::{Duration, Instant};

use super::{JOB_PARTS, Ledger, Share};
use crate::Usage;

/// The pool divided by this number is kept free, because each share may exceed its size.
const MARGIN_PARTS: usize = 4;
/// The shares can be exceeded by this many copies of the largest value: when each of three nodes writes one to a journal and to a key, and
/// rounds hold it too. On a small node, that is more than the margin.
const EXCESS_COPIES: usize = 16;
/// The send queues may borrow the spare memory divided by this number.
const SEND_QUEUE_PARTS: usize = 4;
/// The interval at which unread replies age.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Loans {
    from_keys_bytes: usize,
    to_scripts_bytes: usize,
    to_pages_bytes: usize,
    to_send_queues_bytes: usize,
    next_review: Option<Instant>,
}

impl Ledger {
    /// The ledger's own memory, and what the keys leave unused. No request can have more.
    pub(crate) fn pool_bytes(&self) -> usize {
        self.plan
            .ledger_bytes
            .map_or(usize::MAX, |it| it.saturating_add(self.loans.from_keys_bytes))
    }

    /// Adapts the shares to the size of the index, and takes the replies of slow readers out of theirs.
    pub(crate) fn review_loans(&mut self, usage: &Usage, now: Instant) {
        let unused = usage.max_key_memory_bytes.unwrap_or(0).saturating_sub(usage.key_memory_bytes);
        self.loans.from_keys_bytes = usize::try_from(unused).unwrap_or(usize::MAX);
        if self.loans.next_review.is_none_or(|at| at <= now) {
            self.loans.next_review = Some(now + REVIEW_INTERVAL);
            let max_bytes = self.slow_reader_bytes();
            self.accounts[Share::Values as usize].lend_to_slow_readers(max_bytes);
        }
        self.resize_shares();
    }

    /// The pool without the excess of the shares, but at least a quarter of it.
    ///
    /// Most reservations are worst cases that last for milliseconds. Replies, cached pages and queued messages are memory in use, which
    /// can stay so for long, and must therefore fit beside that excess.
    pub(crate) fn spare_bytes(&self) -> usize {
        let pool_bytes = self.pool_bytes();
        pool_bytes.saturating_sub(EXCESS_COPIES * self.sizes.largest_bytes()).max(pool_bytes / 4)
    }

    /// The most that slow readers may borrow.
    fn slow_reader_bytes(&self) -> usize {
        (self.spare_bytes() / 2).min(self.max_bytes)
    }

    /// Lends up to half of the free memory to the heap of a script, and returns the amount.
    pub(crate) fn lend(&mut self, max_bytes: usize) -> usize {
        // A reservation far beyond its share is a worst case, and may be that of the script itself.
        let used = self.accounts.iter().map(|it| it.used_bytes().min(2 * it.capacity_bytes()));
        let bytes = max_bytes.min(self.unlent_bytes().saturating_sub(used.sum()) / 2);
        self.loans.to_scripts_bytes += bytes;
        self.resize_shares();
        bytes
    }

    /// The most for the decoded values of a job that starts now, and as much for its results.
    pub(crate) fn job_bytes(&self) -> usize {
        self.unlent_bytes() / JOB_PARTS
    }

    /// Ends a [loan](Self::lend).
    pub(crate) fn repay(&mut self, bytes: usize) {
        self.loans.to_scripts_bytes -= bytes;
        self.resize_shares();
    }

    /// Notes the memory of the cached pages and the running flushes. The shares follow at the next review.
    pub(crate) const fn lend_to_pages(&mut self, bytes: usize) {
        self.loans.to_pages_bytes = bytes;
    }

    /// Lends the send queues what they hold beyond their own memory.
    pub(crate) fn lend_to_send_queues(&mut self, queued_bytes: usize) {
        let bytes = self.plan.send_queue_bytes.map_or(0, |own| queued_bytes.saturating_sub(own));
        if std::mem::replace(&mut self.loans.to_send_queues_bytes, bytes) != bytes {
            self.resize_shares();
        }
    }

    /// The send queues' own memory, and the most that they may borrow.
    pub(crate) fn max_send_queue_bytes(&self) -> usize {
        self.plan
            .send_queue_bytes
            .map_or(usize::MAX, |own| own + self.spare_bytes() / SEND_QUEUE_PARTS)
    }

    /// The loans that last. That of the send queues ends within milliseconds, so it only delays work, and must not make any fail.
    pub(crate) const fn lent_bytes(&self) -> usize {
        self.loans.to_scripts_bytes
            + self.loans.to_pages_bytes
            + self.accounts[Share::Values as usize].lent_bytes()
    }

    fn unlent_bytes(&self) -> usize {
        self.pool_bytes().saturating_sub(self.lent_bytes())
    }

    fn resize_shares(&mut self) {
        let pool_bytes = self.pool_bytes();
        let unlent_bytes = self.unlent_bytes();
        // The queues of a peer that hangs stay full for seconds, and must not stop all large requests.
        let queued_bytes = self.loans.to_send_queues_bytes.min(unlent_bytes / 2);
        let spare_bytes = self.spare_bytes();
        for (share, account) in Share::ALL.into_iter().zip(&mut self.accounts) {
            // Subscribers cannot wait, and would be disconnected.
            let free_bytes = unlent_bytes - if share == Share::Messages { 0 } else { queued_bytes };
            let bytes = (free_bytes - free_bytes / MARGIN_PARTS).min(self.max_bytes);
            // This share has the replies that clients have not read yet.
            let bytes = if share == Share::Values { bytes.min(spare_bytes) } else { bytes };
            account.resize(share.part_of(bytes), pool_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        context::memory::{Claim, RecordSizes},
        testing::origin,
    };

    const OWN_BYTES: usize = 6_400;
    const KEY_BYTES: usize = 64_000;

    fn ledger() -> Ledger {
        let mut ledger = Ledger::new(32_000);
        ledger.plan.ledger_bytes = Some(OWN_BYTES);
        ledger
    }

    fn review(ledger: &mut Ledger, key_bytes: usize, second: u32) {
        let key_memory_bytes = key_bytes as u64;
        let max_key_memory_bytes = Some(KEY_BYTES as u64);
        let usage = Usage { key_memory_bytes, max_key_memory_bytes, ..Usage::default() };
        ledger.review_loans(&usage, origin() + REVIEW_INTERVAL * second);
    }

    fn read(ledger: &mut Ledger, id: u64) -> bool {
        ledger.accounts[Share::Values as usize].claim(Claim::of_work(id, 2_000))
    }

    #[test]
    fn requests_borrow_the_memory_that_the_keys_do_not_use() {
        let ledger = &mut ledger();
        review(ledger, KEY_BYTES, 0);
        assert!(read(ledger, 1) && !read(ledger, 2));
        assert_eq!(ledger.poll_granted(&Share::ALL), None);
        review(ledger, 0, 0);
        assert_eq!(ledger.poll_granted(&Share::ALL), Some((Share::Values, 2)));
    }

    #[test]
    fn reads_wait_while_the_send_queues_exceed_their_own_memory() {
        let ledger = &mut ledger();
        ledger.plan.send_queue_bytes = Some(5_000);
        review(ledger, KEY_BYTES - 9_600, 0);
        assert_eq!(ledger.max_send_queue_bytes(), 9_000);
        let unaffected = |it: &Ledger| (it.job_bytes(), it.capacity_bytes(Share::Messages));
        let before = unaffected(ledger);
        ledger.lend_to_send_queues(100_000);
        assert!(read(ledger, 1) && !read(ledger, 2));
        assert_eq!((unaffected(ledger), ledger.poll_granted(&Share::ALL)), (before, None));
        ledger.lend_to_send_queues(5_000);
        assert_eq!(ledger.poll_granted(&Share::ALL), Some((Share::Values, 2)));
    }

    #[test]
    fn a_slow_reader_leaves_its_share_to_others_until_its_replies_grow() {
        let ledger = &mut ledger();
        ledger.set_buffer((Share::Values, 1), 9_000);
        assert!(!read(ledger, 2));
        let granted = [0, 0, 1, 2, 3].map(|second| {
            review(ledger, 0, second);
            ledger.poll_granted(&Share::ALL).is_some()
        });
        assert_eq!(granted, [false, false, false, false, true]);
        let lent = [8_000, 8_001].map(|bytes| {
            ledger.set_buffer((Share::Values, 1), bytes);
            ledger.verify(|_| true);
            ledger.lent_bytes()
        });
        assert_eq!(lent, [8_000, 0]);
    }

    #[test]
    fn slow_readers_leave_room_for_the_copies_of_the_largest_value() {
        let lent = [0, 2_000, 4_000].map(|largest_bytes| {
            let ledger = &mut ledger();
            ledger.sizes.enable(RecordSizes { of_key: Box::new(|_| 0), largest_bytes }, 32_000);
            (0..40).for_each(|id| ledger.set_buffer((Share::Values, id), 1_000));
            (0..5).for_each(|second| review(ledger, 0, second));
            ledger.lent_bytes()
        });
        assert_eq!(lent, [32_000, 19_000, 8_000]);
    }

    #[test]
    fn replies_leave_room_for_the_copies_of_the_largest_value() {
        let capacities = [0, 3_000, 8_000].map(|largest_bytes| {
            let ledger = &mut ledger();
            ledger.sizes.enable(RecordSizes { of_key: Box::new(|_| 0), largest_bytes }, 32_000);
            review(ledger, 0, 0);
            [Share::Values, Share::Requests].map(|share| ledger.capacity_bytes(share))
        });
        assert_eq!(capacities, [[8_000, 6_000], [5_600, 6_000], [4_400, 6_000]]);
    }

    proptest! {
        #[test]
        fn keys_shares_and_loans_fit_together(
            key_bytes in 0..=KEY_BYTES,
            replies in prop::collection::vec(1..20_000_usize, 0..20),
            heaps in prop::collection::vec(0..KEY_BYTES, 0..4),
        ) {
            let ledger = &mut ledger();
            (0..).zip(replies).for_each(|(id, bytes)| ledger.set_buffer((Share::Values, id), bytes));
            (0..5).for_each(|second| review(ledger, key_bytes, second));
            let shares = |it: &Ledger| Share::ALL.map(|share| it.capacity_bytes(share)).iter().sum();
            let before: usize = shares(ledger);
            let loans: Vec<_> = heaps.into_iter().map(|it| ledger.lend(it)).collect();
            prop_assert!(key_bytes + shares(ledger) + ledger.lent_bytes() <= KEY_BYTES + OWN_BYTES);
            prop_assert!(key_bytes + JOB_PARTS * ledger.job_bytes() + ledger.lent_bytes() <= KEY_BYTES + OWN_BYTES);
            loans.into_iter().for_each(|it| ledger.repay(it));
            prop_assert_eq!(shares(ledger), before);
            ledger.verify(|_| false);
        }
    }
}
