//! Connects the memory ledger to admission and to the driver.

use quorate_record::Key;

use super::Node;
use crate::{
    Now, Usage,
    api::memory::{Buffer, NodeMemory, Pressure},
    context::{
        memory::{RecordSizes, Share},
        waiters::StepWaiter,
    },
};

#[doc(hidden)]
impl Node {
    /// Makes requests reserve memory for large values. From now on, the upper half of each request id must be its `Sender`, and the
    /// driver must release each [reply that is counted](Self::counts_reply).
    pub fn count_large_values(&mut self, index: RecordSizes) {
        self.environment.memory.sizes.enable(index, self.environment.limits.request_bytes);
    }

    /// Applies a memory plan. Call this before the first input.
    pub const fn plan_memory(&mut self, plan: NodeMemory) {
        self.environment.memory.plan = plan;
    }

    /// The memory that the keys and the fixed buffers leave for requests and scripts.
    #[must_use]
    pub fn memory_pool_bytes(&self) -> usize {
        self.environment.memory.pool_bytes()
    }

    /// The most for the decoded values of a job that starts now, and as much for its results.
    #[must_use]
    pub fn job_memory_bytes(&self) -> usize {
        self.environment.memory.job_bytes()
    }

    /// Lends up to `max_bytes` to the heap of a script, and returns the amount.
    pub fn lend_memory(&mut self, max_bytes: usize, now: Now) -> usize {
        let bytes = self.environment.memory.lend(max_bytes);
        self.shares_resized(now);
        bytes
    }

    /// Ends a [loan](Self::lend_memory).
    pub fn repay_memory(&mut self, bytes: usize, now: Now) {
        self.environment.memory.repay(bytes);
        self.shares_resized(now);
    }

    /// Notes the size of all send queues and deferred responses. Large requests wait while that exceeds the plan.
    pub fn note_send_queues(&mut self, bytes: usize, now: Now) {
        self.environment.memory.lend_to_send_queues(bytes);
        self.shares_resized(now);
    }

    /// The size of all send queues from which the driver must take no more work from peers that could add a large response.
    #[must_use]
    pub fn max_send_queue_bytes(&self) -> usize {
        self.environment.memory.max_send_queue_bytes()
    }

    /// The maximum size of a value or buffer that needs no reservation.
    #[must_use]
    pub const fn max_small_bytes(&self) -> usize {
        self.environment.memory.sizes.max_small_bytes()
    }

    /// Whether this node has seen any larger value.
    #[must_use]
    pub const fn has_large_values(&self) -> bool {
        self.environment.memory.sizes.has_large_values()
    }

    /// Whether a read of this key would have to reserve memory.
    #[must_use]
    pub fn is_large(&self, key: &Key) -> bool {
        self.large_bytes(key) > 0
    }

    /// The size of a key's value if that is known to be large, and otherwise 0.
    #[must_use]
    pub fn large_bytes(&self, key: &Key) -> usize {
        self.environment.memory.sizes.large_bytes(key, self.now.instant)
    }

    /// Makes the next requests for a key reserve memory as if a replica had just sent a value of this size.
    pub fn expect_size(&mut self, key: &Key, bytes: usize, now: Now) {
        let cx = context!(self, now);
        cx.learn_size(key, bytes);
    }

    /// Notes that the next command with this id comes from another node of the process. If it builds a large reply, or has to start
    /// again for lack of memory, it has no effect and gets [`Reply::Postponed`](crate::Reply::Postponed).
    pub fn mark_for_neighbor(&mut self, request: u64) {
        let cx = context!(self, self.now);
        cx.mark_for_neighbor(request);
    }

    /// Whether the reply to this request stays in the ledger, as one of the [`Buffer::Replies`] with the same id.
    #[must_use]
    pub fn counts_reply(&self, request: u64) -> bool {
        self.environment.memory.held_bytes((Share::Values, request)).is_some()
    }

    #[must_use]
    pub fn memory_pressure(&self, buffer: Buffer, id: u64) -> Pressure {
        self.environment.memory.pressure((buffer.into(), id))
    }

    /// Whether the memory for values and replies is below its limit.
    #[must_use]
    pub const fn has_room_for_replies(&self) -> bool {
        let memory = &self.environment.memory;
        memory.used_bytes(Share::Values) < memory.capacity_bytes(Share::Values)
    }

    /// Whether other connections wait for the kind of memory that this buffer holds.
    #[must_use]
    pub fn is_memory_wanted(&self, buffer: Buffer, id: u64) -> bool {
        self.environment.memory.is_wanted((buffer.into(), id))
    }

    /// The sum of all reservations and loans.
    #[must_use]
    pub fn reserved_bytes(&self) -> usize {
        let memory = &self.environment.memory;
        memory.lent_bytes() + Share::ALL.into_iter().map(|it| memory.used_bytes(it)).sum::<usize>()
    }
}

impl Node {
    pub(super) fn review_loans(&mut self, usage: &Usage, now: Now) {
        if self.environment.memory.plan.ledger_bytes.is_some() {
            self.environment.memory.review_loans(usage, now.instant);
            self.shares_resized(now);
        }
    }

    /// Starts the work that fits now.
    fn shares_resized(&mut self, now: Now) {
        if self.environment.memory.may_grant(&Share::ALL) {
            self.now = now;
            self.coordinate(now, |_, _| {});
            self.settle(now);
        }
    }

    /// Admits the requests that have got their memory.
    pub(super) fn run_large_requests(&mut self, now: Now) {
        while self.large_requests.has_work(&self.environment.memory)
            && let Some((request, body)) = self.large_requests.poll_ready(context!(self, now))
        {
            // Admission would reject the same reviews in each survey, because the earlier ones have the slots.
            if self.environment.routing.delivery(request).waiter == Some(StepWaiter::Tree) {
                self.begin_own_request(request, body, now);
            } else {
                self.admit(request, body, now);
            }
        }
    }

    pub(super) fn verify_memory(&self) {
        self.environment.memory.verify(|(share, id)| match share {
            Share::Values | Share::Writes => {
                self.large_requests.is_waiting(id) || self.environment.routing.holds_memory(id)
            }
            Share::Pages => self.environment.pages.has_load(id),
            _ => self.coordinator.needs_memory((share, id)),
        });
    }
}
