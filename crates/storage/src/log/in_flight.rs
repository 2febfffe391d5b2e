//! Tracks the log submissions that have not completed yet, in ticket order.

use std::{collections::VecDeque, ops::RangeInclusive};

use crate::log::queue::Ticket;

/// A queue with one item per incomplete ticket. Tickets are consecutive, so a ticket determines its index.
pub(crate) struct InFlight<T> {
    first: u64,
    items: VecDeque<T>,
}

impl<T> InFlight<T> {
    pub(crate) fn new() -> Self {
        Self { first: 1, items: VecDeque::new() }
    }

    pub(crate) fn push(&mut self, Ticket(ticket): Ticket, item: T) {
        assert_eq!(
            ticket,
            self.first + self.items.len() as u64,
            "another caller submits to this log"
        );
        self.items.push_back(item);
    }

    pub(crate) fn last_mut(&mut self) -> Option<&mut T> {
        self.items.back_mut()
    }

    /// Removes and returns the items for `tickets`, which must be the oldest ones.
    pub(crate) fn settle(&mut self, tickets: &RangeInclusive<u64>) -> Vec<(Ticket, T)> {
        assert_eq!(*tickets.start(), self.first, "tickets complete in order");
        self.first = tickets.end() + 1;
        tickets.clone().map(Ticket).zip(self.items.drain(..=count(tickets))).collect()
    }
}

/// Returns the number of tickets in the range, minus one.
fn count(tickets: &RangeInclusive<u64>) -> usize {
    usize::try_from(tickets.end() - tickets.start()).expect("each has an item in memory")
}
