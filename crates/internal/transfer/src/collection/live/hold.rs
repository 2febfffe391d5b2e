//! Keeps sweeps away from a tree while it is read.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use quorate_client::{Client, ClientError, internal::hold_tree};
use quorate_protocol::HOLD_TTL;
use quorate_tree::TreeId;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::patience::patiently;

const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// The cluster's clock may be ahead by this much.
const MARGIN: Duration = Duration::from_secs(10);

/// It is renewed until it is dropped, and then expires.
pub(super) struct Hold {
    tree: TreeId,
    /// The hold has no gap until this time.
    until: Arc<Mutex<Instant>>,
    _renewal: JoinSet<()>,
}

impl Hold {
    pub(super) async fn take(client: &Arc<Client>, tree: TreeId) -> Result<Self, ClientError> {
        let until = Arc::new(Mutex::new(patiently(|| write(client, tree)).await?));
        let client = Arc::clone(client);
        let shared = Arc::clone(&until);
        let mut renewal = JoinSet::new();
        renewal.spawn(async move {
            loop {
                sleep(RENEWAL_INTERVAL).await;
                let Ok(renewed) = write(&client, tree).await else { continue };
                let mut until = shared.lock().unwrap_or_else(PoisonError::into_inner);
                // A blocked output also blocks this task.
                if Instant::now() < *until {
                    *until = renewed;
                }
            }
        });
        Ok(Self { tree, until, _renewal: renewal })
    }

    /// Whether no sweep has deleted a page of a root of `tree` that was read after the hold was taken.
    pub(super) fn covers(&self, tree: Option<TreeId>) -> bool {
        tree == Some(self.tree)
            && Instant::now() < *self.until.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the time until which the hold certainly lasts.
async fn write(client: &Client, tree: TreeId) -> Result<Instant, ClientError> {
    let until = Instant::now() + HOLD_TTL - MARGIN;
    hold_tree(client, tree.0).await.map(|()| until)
}
