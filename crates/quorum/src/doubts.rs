//! Tracks which attempts may have stored an operation.

use quorate_planted::planted;

use crate::ticket::Ticket;

/// The attempts and forwarded copies of one node that may have stored an operation. `T` is a timestamp.
#[derive(Clone, Debug, Default)]
pub struct Doubts<T>(Vec<Doubt<T>>);

/// The operation may have been stored in this [hop](Ticket::hop), under `from` or a later timestamp.
#[derive(Clone, Copy, Debug)]
struct Doubt<T> {
    hop: u16,
    from: T,
}

impl<T: Copy + Ord> Doubts<T> {
    /// Whether this node has certainly not caused the operation to be stored.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes that this node's attempt with the timestamp `round` may have been stored.
    pub fn add_attempt<V: Copy>(&mut self, ticket: &mut Ticket<T, V>, round: T) {
        ticket.may_be_stored_at(round);
        self.0.push(Doubt { hop: ticket.hop, from: round });
    }

    /// Notes that a forwarded copy may have taken effect, or may still do so.
    pub fn add_lost_copy<V: Copy>(&mut self, ticket: &mut Ticket<T, V>, copy: &Ticket<T, V>) {
        ticket.lose(copy);
        self.0.push(Doubt { hop: copy.hop, from: copy.from });
    }

    /// Notes that the lost copy with this hop has had no effect. Only the client's node may call this, because the others do not
    /// know all causes of the doubt.
    pub fn remove_copy<V>(&mut self, ticket: &mut Ticket<T, V>, hop: u16) {
        planted!(OneCopyClearsAllDoubts, self.0.clear());
        self.0.retain(|it| it.hop != hop);
        ticket.doubt = self.0.iter().map(|it| it.from).min();
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::ticket::Tickets;

    #[derive(Clone, Copy, Debug)]
    enum Cause {
        Attempt,
        Copy { has_no_effect: bool },
    }

    fn cause() -> impl Strategy<Value = Cause> {
        prop_oneof![
            Just(Cause::Attempt),
            any::<bool>().prop_map(|has_no_effect| Cause::Copy { has_no_effect })
        ]
    }

    proptest! {
        #[test]
        fn the_doubt_is_that_of_the_first_cause_that_remains(causes in vec(cause(), 0..8)) {
            let mut ticket: Ticket<usize, ()> = Tickets::new(1).issue(0);
            let mut doubts = Doubts::default();
            let mut unapplied = Vec::new();
            for (timestamp, cause) in causes.iter().enumerate() {
                match cause {
                    Cause::Attempt => doubts.add_attempt(&mut ticket, timestamp),
                    Cause::Copy { has_no_effect } => {
                        let copy = ticket.forward(timestamp);
                        doubts.add_lost_copy(&mut ticket, &copy);
                        unapplied.extend(has_no_effect.then_some(copy.hop));
                    }
                }
            }
            for hop in unapplied {
                doubts.remove_copy(&mut ticket, hop);
            }
            let first = causes.iter().position(|it| !matches!(it, Cause::Copy { has_no_effect: true }));
            prop_assert_eq!((ticket.doubt, doubts.is_empty()), (first, first.is_none()));
        }
    }
}
