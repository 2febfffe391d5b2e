//! Tracks the memory of the large values that a coordinator holds for reads (decision 41).
//!
//! A value is counted for as long as any clone or slice of it exists: in the node, in a channel, or in a response that a
//! client reads slowly.

use std::sync::Arc;

use bytes::Bytes;
use quorate_node::{PeerResponse, Refusal};
use quorate_record::{MAX_VALUE_BYTES, Record};
use tokio::sync::Notify;

use crate::{Budget, Held};

/// The size up to which values do not count against any memory budget. The limits on requests and
/// connections already bound the memory that such values can use.
pub const SMALL_VALUE_BYTES: usize = 64 << 10;

/// The default limit on the total size of large values.
pub(crate) const MAX_BYTES: usize = 160 << 20;

/// One of this many parts of the memory must remain free after a new read has made its reservation. Reads that are
/// already running need it for values that arrive from peers.
const HEADROOM_PARTS: usize = 5;

const _: () = assert!(MAX_BYTES / HEADROOM_PARTS >= 4 * MAX_VALUE_BYTES);

/// The memory for large values.
pub(super) struct ValueMemory {
    budget: Arc<Budget>,
    released: Arc<Notify>,
}

/// A part of the [`ValueMemory`], released when dropped.
pub(super) struct Reservation {
    held: Option<Held>,
    released: Arc<Notify>,
}

/// A value that releases its memory when it is dropped.
pub(super) struct Counted<R> {
    value: Bytes,
    _reservation: R,
}

impl<R: Send + 'static> Counted<R> {
    /// Returns `value` in a buffer that owns `reservation`.
    pub(super) fn bytes(value: Bytes, reservation: R) -> Bytes {
        Bytes::from_owner(Self { value, _reservation: reservation })
    }
}

impl Default for ValueMemory {
    fn default() -> Self {
        Self::new(MAX_BYTES)
    }
}

impl ValueMemory {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { budget: Arc::new(Budget::new(max_bytes)), released: Arc::default() }
    }

    /// Whether a value of this size fits now.
    pub(super) fn has(&self, bytes: usize) -> bool {
        self.budget.has(bytes)
    }

    /// Whether a read of the largest value would have to wait.
    pub(super) fn is_short(&self) -> bool {
        !self.can_reserve(MAX_VALUE_BYTES)
    }

    pub(super) fn can_reserve(&self, bytes: usize) -> bool {
        self.has(bytes + self.budget.limit() / HEADROOM_PARTS)
    }

    /// Reserves memory for a read that has not started; `None` if it has to wait.
    pub(super) fn reserve(&self, bytes: usize) -> Option<Reservation> {
        self.can_reserve(bytes).then(|| self.take(bytes)).flatten()
    }

    /// Completes when memory was released since the last call.
    pub(super) async fn released(&self) {
        self.released.notified().await;
    }

    /// Charges the value in a replica's response to the budget. If it does not fit, the response is
    /// replaced with an overload rejection.
    pub(super) fn count(&self, response: &mut PeerResponse) {
        let fits = match response {
            PeerResponse::Found(Some(record))
            | PeerResponse::Promised(Some(record))
            | PeerResponse::ConditionFailed(Some(record)) => self.count_record(record),
            PeerResponse::Uncounted(response) => return self.count(response),
            _ => true,
        };
        if !fits {
            *response = PeerResponse::Refused(Refusal::Overloaded);
        }
    }

    /// Returns whether the value fits.
    fn count_record(&self, record: &mut Record) -> bool {
        let Some(value) = large_value(record) else { return true };
        let Some(reservation) = self.take(value.len()) else { return false };
        *value = Counted::bytes(value.clone(), reservation);
        true
    }

    fn take(&self, bytes: usize) -> Option<Reservation> {
        let held = Some(self.budget.hold(bytes)?);
        Some(Reservation { held, released: Arc::clone(&self.released) })
    }
}

/// The value of a record, if it is large enough to be counted.
pub(crate) fn large_value(record: &mut Record) -> Option<&mut Bytes> {
    record.value.as_mut().filter(|value| value.len() > SMALL_VALUE_BYTES)
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.held = None; // release before waking the waiting task
        self.released.notify_one();
    }
}

impl<R> AsRef<[u8]> for Counted<R> {
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use quorate_record::{NodeId, Timestamp, Version, Writer};

    use super::*;

    fn record(bytes: usize) -> Option<Record> {
        let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 1 };
        Some(Record::live(Version { timestamp: Timestamp::from_bits(1), writer }, vec![7; bytes]))
    }

    #[test]
    fn a_value_is_counted_until_its_last_slice_is_dropped() {
        let memory = ValueMemory::default();
        let mut response = PeerResponse::Found(record(SMALL_VALUE_BYTES + 1));
        memory.count(&mut response);
        assert_eq!(response, PeerResponse::Found(record(SMALL_VALUE_BYTES + 1)));
        let PeerResponse::Found(Some(Record { value: Some(value), .. })) = response else {
            panic!()
        };
        let slice = value.slice(1..);
        drop(value);
        assert!(!memory.has(MAX_BYTES) && memory.released().now_or_never().is_none());
        drop(slice);
        assert!(memory.has(MAX_BYTES) && memory.released().now_or_never().is_some());
    }

    #[test]
    fn new_reads_leave_room_for_the_values_of_peers() {
        let memory = ValueMemory::default();
        let _reserved = memory.reserve(MAX_BYTES - MAX_BYTES / HEADROOM_PARTS).unwrap();
        assert!(memory.reserve(1).is_none());
        let mut response = PeerResponse::Found(record(MAX_VALUE_BYTES));
        memory.count(&mut response);
        assert!(matches!(response, PeerResponse::Found(Some(_))));
    }

    #[test]
    fn without_room_large_values_become_refusals_and_small_ones_pass() {
        let memory = ValueMemory::default();
        let _all = memory.take(MAX_BYTES).unwrap();
        let uncounted = |response| PeerResponse::Uncounted(Box::new(response));
        let large = || record(SMALL_VALUE_BYTES + 1);
        let refused = PeerResponse::Refused(Refusal::Overloaded);
        for (mut response, expected) in [
            (
                PeerResponse::Found(record(SMALL_VALUE_BYTES)),
                PeerResponse::Found(record(SMALL_VALUE_BYTES)),
            ),
            (PeerResponse::Found(large()), refused.clone()),
            (uncounted(PeerResponse::Found(large())), uncounted(refused)),
        ] {
            memory.count(&mut response);
            assert_eq!(response, expected);
        }
        for mut response in
            [PeerResponse::Promised(large()), PeerResponse::ConditionFailed(large())]
        {
            memory.count(&mut response);
            assert_eq!(response, PeerResponse::Refused(Refusal::Overloaded));
        }
    }
}
