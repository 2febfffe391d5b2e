//! Tracks where the operations are that were taken back from a coordinator, whose late response may still decide them.

use std::collections::BTreeMap;

use quorate_quorum::internal::OperationId;

use crate::{
    OperationOutcome,
    context::ids::IdMap,
    rounds::pending::{PendingOperation, RetryState},
};

/// Where an operation is between two inputs of the node.
#[derive(Debug)]
pub(super) enum Place {
    /// In the queue of its key on this node, with this id.
    Queued {
        id: u64,
    },
    /// At a peer, as the copy with this id.
    Forwarded {
        copy: u64,
    },
    AwaitingCopy(Box<Waiting>),
    /// Between two attempts, until the timer with this id fires.
    Paused {
        id: u64,
    },
}

/// An operation whose retry has failed, and that waits for the response to an earlier copy.
#[derive(Debug)]
pub(super) struct Waiting {
    copy: u64,
    pub(super) pending: PendingOperation,
    pub(super) failure: OperationOutcome,
}

#[derive(Debug, Default)]
pub(super) struct TakenBack {
    operations: BTreeMap<OperationId, Retried>,
    /// The operation of each copy whose call is pending.
    calls: IdMap<OperationId>,
}

#[derive(Debug, Default)]
struct Retried {
    /// `None` while the operation moves.
    place: Option<Place>,
    /// The id and the hop of each copy whose call is pending, oldest first.
    open: Vec<(u64, u16)>,
    /// The hops of the copies whose late response has shown that they had no effect.
    unapplied: Vec<u16>,
}

impl TakenBack {
    /// Notes that the copy with this id and hop was taken back.
    pub(super) fn insert(&mut self, operation: OperationId, copy: u64, hop: u16) {
        self.operations.entry(operation).or_default().open.push((copy, hop));
        self.calls.insert(copy, operation);
    }

    /// The id of an operation, if a copy of it was taken back.
    pub(super) fn id_of(&self, pending: &PendingOperation) -> Option<OperationId> {
        pending.retry.ticket.map(|it| it.id).filter(|id| self.operations.contains_key(id))
    }

    pub(super) fn moved(&mut self, operation: OperationId, place: Place) {
        if let Some(retried) = self.operations.get_mut(&operation) {
            retried.place = Some(place);
        }
    }

    /// Forgets an operation that has ended.
    pub(super) fn forget(&mut self, operation: OperationId) {
        for (copy, _) in self.operations.remove(&operation).into_iter().flat_map(|it| it.open) {
            self.calls.remove(&copy);
        }
    }

    /// Notes that the call of a copy has ended, and returns its operation if that is still open.
    pub(super) fn copy_ended(&mut self, copy: u64, is_unapplied: bool) -> Option<OperationId> {
        let operation = self.calls.remove(&copy)?;
        let retried = self.operations.get_mut(&operation)?;
        let (_, hop) = retried.open.remove(retried.open.iter().position(|(id, _)| *id == copy)?);
        retried.unapplied.extend(is_unapplied.then_some(hop));
        Some(operation)
    }

    /// Takes the place of an operation, in order to move it.
    pub(super) fn take_place(&mut self, operation: OperationId) -> Option<Place> {
        self.operations.get_mut(&operation)?.place.take()
    }

    /// Takes an operation if it waits for this copy.
    pub(super) fn take_waiting(&mut self, operation: OperationId, copy: u64) -> Option<Waiting> {
        let place = &mut self.operations.get_mut(&operation)?.place;
        match place.take_if(|it| matches!(it, Place::AwaitingCopy(it) if it.copy == copy))? {
            Place::AwaitingCopy(waiting) => Some(*waiting),
            _ => None,
        }
    }

    /// Lets an operation wait for a copy that may still bring its reply. Returns it if there is none.
    pub(super) fn await_copy(
        &mut self,
        pending: PendingOperation,
        failure: &OperationOutcome,
    ) -> Option<PendingOperation> {
        let retried = pending.retry.ticket.and_then(|it| self.operations.get_mut(&it.id));
        let Some(retried) = retried.filter(|it| !it.open.is_empty()) else { return Some(pending) };
        let waiting = Waiting { copy: retried.open[0].0, pending, failure: failure.clone() };
        retried.place = Some(Place::AwaitingCopy(Box::new(waiting)));
        None
    }

    /// Removes the doubt that the copies without effect have caused. Returns whether there were any.
    pub(super) fn clear_doubts(&mut self, retry: &mut RetryState) -> bool {
        let retried = retry.ticket.and_then(|it| self.operations.get_mut(&it.id));
        let hops = retried.map(|it| std::mem::take(&mut it.unapplied)).unwrap_or_default();
        hops.iter().for_each(|hop| retry.clear_doubt(*hop));
        !hops.is_empty()
    }

    /// The operations that wait for a copy.
    pub(super) fn waiting(&self) -> impl Iterator<Item = &PendingOperation> {
        self.operations.values().filter_map(|it| match &it.place {
            Some(Place::AwaitingCopy(waiting)) => Some(&waiting.pending),
            _ => None,
        })
    }

    pub(super) fn waiting_mut(&mut self) -> impl Iterator<Item = &mut PendingOperation> {
        self.operations.values_mut().filter_map(|it| match &mut it.place {
            Some(Place::AwaitingCopy(waiting)) => Some(&mut waiting.pending),
            _ => None,
        })
    }

    /// Checks that each operation is in its place. `at` returns the operation that is there.
    pub(super) fn verify<'a>(&'a self, at: impl Fn(&'a Place) -> Option<&'a PendingOperation>) {
        for (id, Retried { place, .. }) in &self.operations {
            let found = place.as_ref().and_then(&at).and_then(|it| it.retry.ticket);
            assert_eq!(found.map(|it| it.id), Some(*id), "an operation is not at {place:?}");
        }
        let open: usize = self.operations.values().map(|it| it.open.len()).sum();
        assert_eq!(open, self.calls.len(), "a copy has no operation");
    }
}
