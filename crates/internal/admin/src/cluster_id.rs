//! Waits for the id of a new cluster, so that its first backup includes it.

use std::time::Duration;

use quorate_runtime::Handle;
use quorate_storage::{ClusterNote, RealFs};
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};

/// Members that are all up agree on the id within a few pings.
const MAX_WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits briefly until the node has stored a confirmed cluster id.
pub(crate) async fn await_cluster_id(handle: &Handle) {
    let dir = handle.data_dir().path().to_owned();
    let is_confirmed = move || {
        ClusterNote::try_read(&RealFs, &dir)
            .is_ok_and(|note| note.is_some_and(|it| it.is_confirmed))
    };
    let poll = async {
        while matches!(spawn_blocking(is_confirmed.clone()).await, Ok(false)) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(MAX_WAIT, poll).await; // a backup without an id is better than none
}
