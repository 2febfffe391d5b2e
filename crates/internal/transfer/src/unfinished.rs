//! Waits for unfinished transactions, of whose writes a command on many keys would otherwise see only a part.
//!
//! After a crash, the nodes need about two seconds to find and finish them, even if no client writes. Reading the
//! journals, as a list does, is not enough: a commit that only one replica has can take effect between the reads of two keys.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use quorate_client::{
    Client,
    internal::{ClusterView, MemberState, get_json},
};
use tokio::time::timeout;

use crate::retry::Retry;

/// The maximum wait. It is reached if clients keep running transactions.
const MAX_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits until no member of the cluster of `first` has a lock or a journal with writes. Returns `false` if some remain. It skips
/// the nodes that do not respond, or whose release has no transactions.
pub async fn wait_for_transactions(client: &Client, first: &str) -> bool {
    let Some(ClusterView { node, nodes, .. }) = view(client, first).await else { return true };
    let others = nodes.into_iter().filter(|it| it.id != node && it.state != MemberState::Down);
    let mut addrs: BTreeSet<String> =
        others.filter_map(|it| it.addr).chain([first.to_owned()]).collect();
    let retry = Retry::start(MAX_WAIT, POLL_INTERVAL);
    loop {
        let polls = addrs.into_iter().map(|addr| async move {
            Some((view(client, &addr).await?.unfinished_records?, addr))
        });
        let counts: Vec<usize>;
        (counts, addrs) = join_all(polls).await.into_iter().flatten().unzip();
        let is_done = counts.iter().all(|count| *count == 0);
        if is_done || !retry.wait().await {
            return is_done;
        }
    }
}

async fn view(client: &Client, addr: &str) -> Option<ClusterView> {
    timeout(REQUEST_TIMEOUT, get_json(client, addr, "/cluster?unfinished=true")).await.ok()?.ok()
}
