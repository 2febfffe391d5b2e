//! Waits for unfinished transactions before an export, which would otherwise contain only a part of their writes.
//!
//! After a crash, the nodes need about two seconds to find and finish them, even if no client writes.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::internal::{Liveness, get_json};
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    args::OperatorArgs,
    nodes::{Finder, Nodes, Target, peers_of},
};

/// Clients that keep running transactions delay an export by this long.
const MAX_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A part of `/debug/persist`. Releases without transactions lack the field.
#[derive(Deserialize)]
struct StoreView {
    #[serde(default)]
    unfinished_records: u64,
}

/// Waits until no node has a lock or a journal with writes, and warns if some remain. It skips the nodes whose operator address
/// does not respond, because an export does not need that address.
pub(super) async fn wait(operator: &OperatorArgs) {
    let Ok(nodes) = Nodes::for_operators(operator) else { return };
    let Ok(Ok(first)) = timeout(REQUEST_TIMEOUT, Finder::new(&nodes).member()).await else {
        return;
    };
    let peers = peers_of(&first.status);
    let peers = peers.filter(|(id, _)| first.status.peers[id].state != Liveness::Down);
    let mut targets: Vec<_> = peers.map(|(_, target)| target).collect();
    targets.push(Target { id: None, addr: first.addr });
    let mut clients: Vec<_> =
        targets.into_iter().filter_map(|it| Some((nodes.client_for(&it).ok()?, it.addr))).collect();

    let deadline = Instant::now() + MAX_WAIT;
    loop {
        let polls = clients.into_iter().map(|(client, addr)| async move {
            let request = get_json::<StoreView>(&client, &addr, "/debug/persist");
            let view = timeout(REQUEST_TIMEOUT, request).await.ok()?.ok()?;
            Some((view.unfinished_records, (client, addr)))
        });
        let counts: Vec<u64>;
        (counts, clients) = join_all(polls).await.into_iter().flatten().unzip();
        if counts.iter().all(|count| *count == 0) {
            return;
        }
        if Instant::now() >= deadline {
            tracing::warn!(
                "transactions are running or unfinished, so the output may contain only a part of their writes"
            );
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}
