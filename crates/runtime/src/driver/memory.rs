//! Passes the sizes of the front ends' buffers to the node's ledger, and its grants back (`docs/design/memory.md`).

use std::{
    future::poll_fn,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, ready},
};

use quorate_node::{
    Input,
    internal::{Buffer, BufferChange, Pressure, Sender},
};
use tokio::sync::{mpsc, oneshot};

use super::Driver;
use crate::Handle;

/// The size above which every node counts a value against its memory. The limits on requests and connections bound the memory of
/// smaller ones.
pub const SMALL_VALUE_BYTES: usize = quorate_node::internal::MAX_BATCHED_RECORD_BYTES;

/// The buffers that are gone. They are queued, because they can be dropped while the node is locked.
pub(super) type Releases = mpsc::UnboundedSender<(Buffer, u64)>;

/// Keeps a buffer or a reply in the ledger until it is dropped.
pub struct MemoryGuard {
    buffer: Buffer,
    id: u64,
    releases: Releases,
}

/// The reservation of a front end's buffer.
pub struct Lease {
    driver: Weak<Driver>,
    guard: MemoryGuard,
    bytes: usize,
    /// Set while it waits.
    grant: Option<oneshot::Receiver<usize>>,
}

/// Memory that the ledger has lent to a script, until this is dropped.
pub(super) struct Loan<'a> {
    driver: &'a Driver,
    pub(super) bytes: usize,
}

impl Lease {
    /// An empty reservation.
    #[must_use]
    pub fn new(Handle(driver): &Handle, buffer: Buffer, sender: Sender) -> Self {
        let guard = driver.guard(buffer, sender.id(driver.lock().fresh_id()));
        Self { driver: Arc::downgrade(driver), guard, bytes: 0, grant: None }
    }

    /// The size that is reserved.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a claim is pending. It stays pending until `poll_granted` completes.
    #[must_use]
    pub const fn is_waiting(&self) -> bool {
        self.grant.is_some()
    }

    /// Reports the size of the buffer, whether or not there is room. This cancels a claim.
    pub fn set(&mut self, bytes: usize) {
        self.bytes = bytes;
        self.grant = None;
        self.change(BufferChange::Set(bytes), None);
    }

    /// Asks for a size of at least `bytes`. With `final_bytes`, the buffer would need no further claim.
    pub fn claim(&mut self, bytes: usize, final_bytes: usize) {
        let (sender, receiver) = oneshot::channel();
        self.grant = Some(receiver);
        self.change(
            BufferChange::Claim { bytes, final_bytes: final_bytes.max(bytes) },
            Some(sender),
        );
    }

    /// Completes when a claim is granted or the node is gone, and never if there is no claim.
    pub fn poll_granted(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(grant) = &mut self.grant else { return Poll::Pending };
        self.bytes = ready!(Pin::new(grant).poll(cx)).unwrap_or(usize::MAX);
        self.grant = None;
        Poll::Ready(())
    }

    /// Makes a [claim](Self::claim), and waits for it.
    pub async fn grow(&mut self, bytes: usize, final_bytes: usize) {
        self.claim(bytes, final_bytes);
        poll_fn(|cx| self.poll_granted(cx)).await;
    }

    /// How short this kind of memory is now.
    #[must_use]
    pub fn pressure(&self) -> Pressure {
        let MemoryGuard { buffer, id, .. } = &self.guard;
        let driver = self.driver.upgrade();
        driver.map_or(Pressure::Low, |it| it.inspect(|node| node.memory_pressure(*buffer, *id)))
    }

    /// Whether other connections wait for this kind of memory.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        let MemoryGuard { buffer, id, .. } = &self.guard;
        let driver = self.driver.upgrade();
        driver.is_some_and(|it| it.inspect(|node| node.is_memory_wanted(*buffer, *id)))
    }

    fn change(&self, change: BufferChange, grant: Option<oneshot::Sender<usize>>) {
        if let Some(driver) = self.driver.upgrade() {
            driver.change_buffer(self.guard.buffer, self.guard.id, change, grant);
        }
    }
}

impl Drop for MemoryGuard {
    fn drop(&mut self) {
        let _ = self.releases.send((self.buffer, self.id)); // the node may have stopped
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            return; // the node's state may be inconsistent
        }
        self.driver.update(|state, now| {
            if !state.is_shut_down {
                state.node.repay_memory(self.bytes, now);
                self.driver.drain(state, now);
            }
        });
    }
}

impl Driver {
    pub(super) fn borrow_memory(&self, max_bytes: usize) -> Loan<'_> {
        self.update(|state, now| {
            let bytes = state.node.lend_memory(max_bytes, now);
            self.drain(state, now);
            Loan { driver: self, bytes }
        })
    }

    pub(super) fn guard(&self, buffer: Buffer, id: u64) -> MemoryGuard {
        MemoryGuard { buffer, id, releases: self.releases.clone() }
    }

    fn change_buffer(
        &self,
        buffer: Buffer,
        id: u64,
        change: BufferChange,
        grant: Option<oneshot::Sender<usize>>,
    ) {
        self.update(|state, now| {
            state.grants.remove(&id);
            if !state.is_shut_down {
                state.grants.extend(grant.map(|it| (id, it)));
                self.handle(state, Input::Memory { buffer, id, change }, now);
            }
        });
    }

    pub(super) async fn report_releases(
        self: Arc<Self>,
        mut released: mpsc::UnboundedReceiver<(Buffer, u64)>,
    ) {
        let mut batch = Vec::new();
        while released.recv_many(&mut batch, usize::MAX).await > 0 {
            for (buffer, id) in batch.drain(..) {
                self.change_buffer(buffer, id, BufferChange::Set(0), None);
            }
            // The reads that this has started can release memory again at once, and would keep the sockets from being polled.
            tokio::task::yield_now().await;
        }
    }
}
