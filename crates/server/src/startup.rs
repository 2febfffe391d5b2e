//! The first moments of a node, in which it connects to its peers.
//!
//! Balancers without health checks, such as nginx, send requests as soon as a node listens. These wait for
//! the connections to peers instead of failing.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use tokio::time::sleep;

use crate::{clock::now, driver::Driver};

/// How long after its start a node has requests wait. A node that is not ready by then may not be for long.
const LONGEST: Duration = Duration::from_secs(2);
const ASK_EVERY: Duration = Duration::from_millis(5);

/// Whether a node still connects to its peers for the first time.
pub(crate) struct Startup {
    until: Instant,
    /// How many replicas must vote for each key.
    needed: usize,
    is_over: AtomicBool,
}

impl Startup {
    /// Begins now; ends when `needed` replicas of every key vote and the node knows the time, or after [`LONGEST`].
    pub(crate) fn new(needed: usize) -> Self {
        Self { until: now().instant + LONGEST, needed, is_over: AtomicBool::new(false) }
    }

    pub(crate) fn is_over(&self, driver: &Driver) -> bool {
        if self.is_over.load(Ordering::Relaxed) {
            return true;
        }
        let is_over = now().instant >= self.until
            || driver.look(|node| {
                let knows_time = node.clock(now()).expiry_ms.is_some();
                node.recovery().is_none() && node.can_read(self.needed) && knows_time
            });
        self.is_over.store(is_over, Ordering::Relaxed);
        is_over
    }

    /// Waits until it is over, but no longer than `most`. Returns how long that was.
    pub(crate) async fn wait(&self, driver: &Driver, most: Duration) -> Duration {
        let came = now().instant;
        loop {
            let waited = now().instant.saturating_duration_since(came);
            if waited >= most || self.is_over(driver) {
                return waited;
            }
            sleep(ASK_EVERY).await;
        }
    }
}
