use std::{
    collections::{BTreeMap, BTreeSet},
    process::ExitCode,
    time::Duration,
};

use anyhow::Result;
use quorate_client::internal::{Convergence, Liveness, PeerComparison, PeerView, get_json};
use quorate_transfer::Retry;
use tokio::task::JoinSet;

use crate::{
    args::ConvergeArgs,
    nodes::{Finder, Nodes, block_on, has_local_admin_addr, peers_of},
    terminal::print,
};

/// How often the nodes are polled.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// With `--wait`, an anti-entropy exchange is triggered once per this many polls.
const LOOKS_BETWEEN_COMPARISONS: u32 = 4;

/// Runs `quorate converge`: checks whether all replicas are equal, or waits until they are.
pub(crate) fn run(args: &ConvergeArgs) -> Result<ExitCode> {
    let nodes = Nodes::for_operators(&args.operator)?;
    block_on(converge(&nodes, args))
}

async fn converge(nodes: &Nodes, args: &ConvergeArgs) -> Result<ExitCode> {
    let retry = Retry::start(args.timeout, LOOK_EVERY);
    // Without --wait, accept the latest comparison, however old it is.
    let mut watch = Watch { needed: if args.wait { 2 } else { 0 }, ..Watch::default() };
    let mut finder = Finder::new(nodes);
    for number in 0_u32.. {
        let compares = args.wait && number.is_multiple_of(LOOKS_BETWEEN_COMPARISONS);
        let missing = match look(nodes, &mut finder, compares).await {
            Ok(pages) => {
                watch.see(&pages);
                watch.missing(&pages)
            }
            Err(error) if args.wait => vec![format!("{error:#}")],
            Err(error) => return Err(error),
        };
        if missing.is_empty() {
            print("all replicas are equal\n")?;
            return Ok(ExitCode::SUCCESS);
        }
        if !args.wait || !retry.has_time_for_pauses(1) {
            let after =
                if args.wait { format!(" after {:?}", args.timeout) } else { String::new() };
            let lines = missing.iter().map(|what| format!("  {what}\n"));
            print(format!("not equal{after}:\n{}", lines.collect::<String>()))?;
            return Ok(ExitCode::FAILURE);
        }
        retry.pause().await;
    }
    unreachable!("the loop returns at the timeout")
}

/// Each member's `/admin/convergence` response by node id, or the reason why there is none.
type Pages = BTreeMap<String, Result<Convergence, &'static str>>;

const NO_RESPONSE: &str = "does not answer";

/// Requests the pages of all members concurrently. With `compares`, also starts an exchange on each.
async fn look(nodes: &Nodes, finder: &mut Finder<'_>, compares: bool) -> Result<Pages> {
    let first = finder.member().await?;
    let id = first.status.node.clone();
    let is_member = first.status.member;
    let own = is_member.then_some((id, first.addr, Ok(first.client)));
    let peers = peers_of(&first.status).map(|(id, peer)| {
        let client = nodes.client_for(&peer);
        (id, peer.addr, client)
    });
    let mut requests = JoinSet::new();
    for (id, addr, client) in own.into_iter().chain(peers) {
        let failure = why_unreachable(first.status.peers.get(&id));
        requests.spawn(async move {
            let page = async {
                let client = client.ok()?;
                if compares {
                    let _ = client.compare_replicas(&addr).await; // if this fails, we only wait longer
                }
                let page: Convergence =
                    get_json(&client, &addr, "/admin/convergence").await.ok()?;
                // A loopback address reaches the node on this machine, which may be a different one.
                (page.node == id).then_some(page)
            };
            let page = page.await.ok_or(failure);
            (id, page)
        });
    }
    Ok(requests.join_all().await.into_iter().collect())
}

/// Describes a node whose request failed, given another node's view of it.
fn why_unreachable(peer: Option<&PeerView>) -> &'static str {
    if peer.is_some_and(|peer| peer.state == Liveness::Up && has_local_admin_addr(peer)) {
        "is up, but accepts operator requests only from its own machine (see admin_addr)"
    } else {
        NO_RESPONSE
    }
}

/// Counts the anti-entropy comparisons that have completed since the command started.
///
/// The first comparison to complete may have started before the command, and so may have missed recent writes. The
/// second one cannot have.
#[derive(Debug, Default)]
struct Watch {
    /// How many comparisons must complete before a pair of nodes counts as equal.
    needed: u32,
    /// For each node and peer: the timestamp of their latest comparison, and how many have completed since the first
    /// poll.
    ended: BTreeMap<(String, String), (Option<u64>, u32)>,
}

impl Watch {
    fn see(&mut self, pages: &Pages) {
        for (node, peer, standing) in standings(pages) {
            let as_of = standing.result.as_ref().map(|result| result.as_of_unix_ms);
            let pair = (node.to_owned(), peer.to_owned());
            let (last, count) = self.ended.entry(pair).or_insert((as_of, 0));
            if *last != as_of {
                *last = as_of;
                *count += 1;
            }
        }
    }

    /// Lists the reasons why the replicas cannot be reported as equal. An empty list means that they are equal.
    fn missing(&self, pages: &Pages) -> Vec<String> {
        let failed = pages.iter().filter_map(|(node, page)| Some((node, page.as_ref().err()?)));
        let mut missing: Vec<_> = failed.map(|(node, why)| format!("{node} {why}")).collect();
        for (node, page) in pages {
            if page.as_ref().is_ok_and(|page| page.hints > 0) {
                missing.push(format!("{node} holds hints that are not delivered"));
            }
        }
        let mut unknown: BTreeMap<[&str; 2], &str> = BTreeMap::new();
        let mut unequal: BTreeMap<[&str; 2], String> = BTreeMap::new();
        let mut equal: BTreeSet<[&str; 2]> = BTreeSet::new();
        for (node, peer, standing) in standings(pages) {
            let pair = if node < peer { [node, peer] } else { [peer, node] };
            match self.judge(node, peer, standing) {
                Judged::Equal => _ = equal.insert(pair),
                Judged::Unknown(why) => _ = unknown.insert(pair, why),
                Judged::Unequal(keys) => _ = unequal.insert(pair, keys),
            }
        }
        // A result from either node of a pair is enough.
        unknown.retain(|pair, _| !equal.contains(pair) && !unequal.contains_key(pair));
        missing
            .extend(unequal.iter().map(|([a, b], keys)| format!("{a} and {b} differ in {keys}")));
        missing.extend(unknown.iter().map(|([a, b], why)| format!("{a} and {b} {why}")));
        missing
    }

    fn judge(&self, node: &str, peer: &str, standing: &PeerComparison) -> Judged {
        let ended = self.ended.get(&(node.to_owned(), peer.to_owned()));
        let count = ended.map_or(0, |(_, count)| *count);
        let Some(result) = &standing.result else {
            return Judged::Unknown("were never compared");
        };
        if !result.equal {
            let keys = result.differing;
            let keys = if keys == 1 { "1 key".to_owned() } else { format!("{keys} keys") };
            return Judged::Unequal(if result.complete { keys } else { format!("{keys} or more") });
        }
        if count < self.needed { Judged::Unknown("were not compared again") } else { Judged::Equal }
    }
}

/// The result of comparing two nodes.
enum Judged {
    Equal,
    Unknown(&'static str),
    Unequal(String),
}

/// Iterates over (node, peer, comparison status) for each peer that shares ranges with a node that responded.
fn standings(pages: &Pages) -> impl Iterator<Item = (&str, &str, &PeerComparison)> {
    let answers = pages.iter().filter_map(|(node, page)| Some((node, page.as_ref().ok()?)));
    answers.flat_map(|(node, page)| {
        page.peers.iter().map(move |(peer, standing)| (node.as_str(), peer.as_str(), standing))
    })
}

#[cfg(test)]
mod tests {
    use quorate_client::internal::from_json;
    use serde_json::{Value, json};

    use super::*;

    fn standing(as_of: u64, differing: u64) -> Value {
        json!({
            "compared": true, "equal": differing == 0, "differing": differing, "complete": true,
            "as_of_unix_ms": as_of, "since_unix_ms": 0,
        })
    }

    fn pages(n1: Value, n2: Value) -> Pages {
        let page =
            |peer: &str, standing| Ok(from_json(&json!({ "peers": { peer: standing } })).unwrap());
        [("n1".to_owned(), page("n2", n1)), ("n2".to_owned(), page("n1", n2))].into()
    }

    #[test]
    fn who_does_not_wait_takes_what_is_known() {
        let watch = Watch::default();
        let never = || json!({ "compared": false });
        assert!(watch.missing(&pages(standing(1, 0), standing(1, 0))).is_empty());
        assert!(watch.missing(&pages(never(), standing(1, 0))).is_empty(), "one is enough");
        assert_eq!(watch.missing(&pages(never(), never())), ["n1 and n2 were never compared"]);
        let differ = pages(standing(1, 3), standing(1, 3));
        assert_eq!(watch.missing(&differ), ["n1 and n2 differ in 3 keys"]);
    }

    #[test]
    fn a_comparison_that_may_have_begun_before_does_not_count() {
        let mut watch = Watch { needed: 2, ..Watch::default() };
        for (as_of, enough) in [(5, false), (5, false), (6, false), (6, false), (7, true)] {
            let seen = pages(standing(as_of, 0), standing(1, 0));
            watch.see(&seen);
            assert_eq!(watch.missing(&seen).is_empty(), enough, "{as_of}");
        }
        let seen = pages(standing(8, 1), standing(1, 0));
        watch.see(&seen);
        assert_eq!(watch.missing(&seen).len(), 1, "it differs again");
    }

    #[test]
    fn hints_and_nodes_that_do_not_answer_are_in_the_way() {
        let mut seen = pages(standing(1, 0), standing(1, 0));
        seen.insert("n3".to_owned(), Err(NO_RESPONSE));
        seen.insert("n4".to_owned(), Ok(Convergence { hints: 7, ..Convergence::default() }));
        let missing = Watch::default().missing(&seen);
        assert_eq!(missing, ["n3 does not answer", "n4 holds hints that are not delivered"]);
    }
}
