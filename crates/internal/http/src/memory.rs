//! Reports the sizes of bodies and responses to the node's ledger (`docs/design/memory.md`).

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use quorate_node::{
    Node, Rejection,
    internal::{Buffer, Pressure, Sender},
};
use quorate_runtime::{Budget, Handle, Held, SMALL_VALUE_BYTES, internal::Lease};
use tokio::time::timeout;

use super::{NodeApi, siblings::SharedBodies};

/// Stalled clients must release their part of a capacity if less than one of this many parts is free.
pub(super) const SHORT_PARTS: usize = 3;

/// Two bodies can exceed their share at a time, and parsing copies each of them.
const ITEM_COPIES: usize = 4;

/// The memory for bodies and responses.
pub(super) struct Memory {
    source: Source,
    /// Bodies of up to this size are counted by the slots of their requests.
    max_small_bytes: usize,
    batches: AtomicU32,
    /// The reservations that responses can share, by the address and the length of their body.
    shared: Mutex<BTreeMap<(usize, usize), Weak<Reservation>>>,
    pub(super) siblings: SharedBodies,
}

enum Source {
    Ledger(Handle),
    /// The fake node of the tests has the fixed limits of its settings, and nothing waits for them.
    Fixed {
        bodies: Arc<Budget>,
        responses: Arc<Budget>,
    },
}

/// The memory of one body or response, which is released when this is dropped.
pub(super) enum Reservation {
    Lease(Lease),
    Fixed(Held, Arc<Budget>),
    /// For a body that several responses send. It keeps the body, so that no other one can get its address.
    Shared {
        held: Box<Self>,
        _body: Bytes,
    },
}

impl Memory {
    pub(super) fn new(node: &dyn NodeApi) -> Self {
        let limits = &node.settings().limits;
        let fixed = || Source::Fixed {
            bodies: Arc::new(Budget::new(limits.max_body_bytes_in_flight)),
            responses: Arc::new(Budget::new(limits.max_answer_bytes_in_flight)),
        };
        Self {
            source: node.handle().cloned().map_or_else(fixed, Source::Ledger),
            max_small_bytes: node.handle().map_or(0, |it| it.inspect(Node::max_small_bytes)),
            batches: AtomicU32::new(0),
            shared: Mutex::default(),
            siblings: SharedBodies::default(),
        }
    }

    /// Whether a body of this size needs a reservation.
    pub(super) const fn counts_body(&self, bytes: usize) -> bool {
        bytes > self.max_small_bytes
    }

    /// Whether a body of this size fits now, or can wait.
    pub(super) fn accepts_body(&self, bytes: usize) -> bool {
        match &self.source {
            Source::Ledger(_) => true,
            Source::Fixed { bodies, .. } => bodies.has(bytes),
        }
    }

    /// Checks that the node can ever parse a batch or transaction of this size.
    pub(super) fn check_items_fit(&self, bytes: usize) -> Result<(), Rejection> {
        if let Source::Ledger(node) = &self.source
            && self.counts_body(bytes)
        {
            let needed_bytes = ITEM_COPIES * bytes;
            let available_bytes = node.inspect(Node::memory_pool_bytes);
            if needed_bytes > available_bytes {
                return Err(Rejection::ExceedsMemory { needed_bytes, available_bytes });
            }
        }
        Ok(())
    }

    /// The sender for the items of one batch, which keeps their values until it has all.
    pub(super) fn batch_of(&self, sender: Sender) -> Sender {
        sender.on_connection(self.batches.fetch_add(1, Ordering::Relaxed))
    }

    /// Counts a body once, however many responses send these same bytes. Returns `None` if it is new and the memory is exceeded.
    pub(super) fn reserve_shared(&self, body: Bytes, sender: Sender) -> Option<Arc<Reservation>> {
        let identity = (body.as_ptr().addr(), body.len());
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(reservation) = shared.get(&identity).and_then(Weak::upgrade) {
            return Some(reservation);
        }
        let mut held = Box::new(self.reservation(Buffer::Replies, sender));
        if !held.set(body.len()) {
            return None;
        }
        let reservation = Arc::new(Reservation::Shared { held, _body: body });
        shared.retain(|_, it| it.strong_count() > 0);
        shared.insert(identity, Arc::downgrade(&reservation));
        Some(reservation)
    }

    /// An empty reservation.
    pub(super) fn reservation(&self, buffer: Buffer, sender: Sender) -> Reservation {
        match &self.source {
            Source::Ledger(handle) => Reservation::Lease(Lease::new(handle, buffer, sender)),
            Source::Fixed { bodies, responses } => {
                let budget = if buffer == Buffer::Requests { bodies } else { responses };
                let held = budget.hold(0).expect("an empty share always fits");
                Reservation::Fixed(held, Arc::clone(budget))
            }
        }
    }
}

impl Reservation {
    /// Covers the `bytes` of a body that have arrived, out of at most `final_bytes`. Returns `false` if that takes more than `max_wait`.
    ///
    /// It asks for only a little more than has arrived. Otherwise a client could block others by declaring a size.
    pub(super) async fn receive(
        &mut self,
        bytes: usize,
        final_bytes: usize,
        max_wait: Duration,
    ) -> bool {
        match self {
            Self::Lease(lease) if bytes <= lease.bytes() => true,
            Self::Lease(lease) => {
                let next_bytes = (bytes + bytes / 2 + SMALL_VALUE_BYTES).min(final_bytes);
                // Boxed to keep the timer out of the future, since most bodies never need it.
                Box::pin(timeout(max_wait, lease.grow(next_bytes, final_bytes))).await.is_ok()
            }
            Self::Fixed(held, _) => held.resize(bytes),
            Self::Shared { .. } => unreachable!("only responses share a reservation"),
        }
    }

    /// Counts memory that is in use already. Returns `false` if the caller should drop it, provided that its request has had no effect.
    pub(super) fn set(&mut self, bytes: usize) -> bool {
        match self {
            Self::Lease(lease) => {
                lease.set(bytes);
                lease.pressure() < Pressure::Exceeded
            }
            Self::Fixed(held, _) => held.resize(bytes),
            Self::Shared { held, .. } => held.set(bytes),
        }
    }

    /// Whether a client that has stalled must give this up.
    pub(super) fn is_needed(&self) -> bool {
        match self {
            Self::Lease(lease) => lease.pressure() >= Pressure::High,
            Self::Fixed(_, budget) => !budget.has(budget.limit() / SHORT_PARTS),
            Self::Shared { held, .. } => held.is_needed(),
        }
    }
}
