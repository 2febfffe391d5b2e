use std::collections::VecDeque;

use super::{
    moves::Moves,
    part::{Cause, Settled},
};
use crate::{
    log::{
        frame::frame_bytes,
        queue::{LogAddress, LogError, Ticket},
    },
    store::Applied,
};

/// A value of which the store keeps only the maximum, such as the clock ceiling: its durable value, and the updates
/// in flight.
pub(super) struct Latest<T> {
    pub(super) durable: Option<(T, LogAddress)>,
    pub(super) in_flight: VecDeque<(T, Cause)>,
}

impl<T> Default for Latest<T> {
    fn default() -> Self {
        Self { durable: None, in_flight: VecDeque::new() }
    }
}

impl<T: Ord + Clone> Latest<T> {
    pub(super) fn merge(&mut self, to: T, place: LogAddress) {
        let found = (to, place);
        if self.durable.as_ref().is_none_or(|durable| *durable <= found) {
            self.durable = Some(found);
        }
    }

    /// Rewrites the durable value if its frame is in `segment`, and returns whether it is.
    pub(super) fn submit_again(
        &mut self,
        segment: u64,
        moves: &Moves,
        submit: impl FnOnce(&T) -> Result<(Ticket, usize), LogError>,
    ) -> Result<bool, LogError> {
        let there = self.durable.as_ref().filter(|(_, place)| place.segment == segment);
        let Some((durable, place)) = there.cloned() else { return Ok(false) };
        let (_, payload_bytes) = submit(&durable)?;
        moves.submitted(frame_bytes(payload_bytes as u64));
        self.in_flight.push_back((durable, Cause::Moved(place)));
        Ok(true)
    }

    pub(super) fn settle(&mut self, mut settled: Settled<'_>, moves: &Moves) {
        let (to, cause) = self.in_flight.pop_front().expect("every submission is recorded");
        if settled.error.is_none() {
            self.merge(to, settled.written.place);
        }
        match cause {
            Cause::Applied(id) => settled.complete(id, Applied::Stored),
            Cause::Merged | Cause::Moved(_) | Cause::Promised(_) | Cause::PromiseMoved => {
                moves.settle(u64::from(settled.written.bytes), settled.error);
            }
        }
    }
}
