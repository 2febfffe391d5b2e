//! Nodes that fail while the layout changes, and operators who ask for two changes at once.
//!
//! `scripts/layout-faults` runs the long tests: each node is killed once at each step of a change, under load.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use quorate_client::{Client, ClientOptions, GetOptions, PutOptions};
use quorate_tests::{Cluster, Node, PATIENCE, eventually, run};

const FOUNDERS: [&str; 3] = ["n1", "n2", "n3"];
const KEYS_OF_A_CLIENT: usize = 50;
const DELETED: usize = 50;
/// What new nodes are filled with.
const VALUES: usize = 200;
const VALUE_BYTES: usize = 50_000;

/// When a node is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The nodes have been asked, and vote on the change.
    Asked,
    /// The change has begun.
    Begun,
    /// The new node was compared with one of the others.
    Filling,
    /// The change has ended.
    Ended,
}

impl Step {
    /// Whether a node has come to this step of the change that adds `joining` after this epoch.
    fn has_come(self, node: &Node, epoch: u64, joining: &str) -> bool {
        let page = node.json("/admin/layout");
        let has_begun = page["epoch"].as_u64() > Some(epoch);
        let has_ended = has_begun && page["state"] == "settled";
        let progress = page["progress"].as_array().into_iter().flatten();
        let mut filled = progress.filter(|it| it["node"] == joining);
        match self {
            Self::Asked => true,
            Self::Begun => has_begun,
            Self::Filling => {
                has_ended
                    || filled
                        .any(|it| it["compared_with"].as_array().is_some_and(|it| !it.is_empty()))
            }
            Self::Ended => has_ended,
        }
    }
}

/// A client for each of the first nodes, which asks only that one.
struct Load {
    stop: Arc<AtomicBool>,
    requests: Arc<AtomicUsize>,
    /// Odd while the node is down.
    outages: BTreeMap<&'static str, Arc<AtomicU64>>,
    clients: Vec<(&'static str, JoinHandle<Vec<usize>>)>,
}

impl Load {
    fn start(cluster: &Cluster) -> Self {
        let (stop, requests) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let mut load = Self { stop, requests, outages: BTreeMap::new(), clients: Vec::new() };
        for id in FOUNDERS {
            let options =
                ClientOptions { timeout: Duration::from_secs(10), ..ClientOptions::default() };
            let client = Client::fixed([cluster.node(id).addr()], options).expect("an address");
            let outages = Arc::new(AtomicU64::new(0));
            load.outages.insert(id, Arc::clone(&outages));
            let (stop, requests) = (Arc::clone(&load.stop), Arc::clone(&load.requests));
            let client = thread::spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread();
                let runtime = { runtime }.enable_all().build().expect("a runtime");
                runtime.block_on(count_up(&client, id, &outages, &stop, &requests))
            });
            load.clients.push((id, client));
        }
        load
    }

    fn change_outage(&self, id: &str) {
        if let Some(outages) = self.outages.get(id) {
            outages.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Waits until clients have been served again. Fails if one has met an error that no outage explains.
    fn served(&self) {
        let before = self.requests.load(Ordering::Relaxed);
        eventually("clients are served", PATIENCE, || {
            let has_failed = self.clients.iter().any(|(_, client)| client.is_finished());
            assert!(!has_failed, "a request failed at a node that was up");
            self.requests.load(Ordering::Relaxed) > before + 60
        });
    }

    /// The last acknowledged number of each key.
    fn end(mut self) -> Vec<(&'static str, Vec<usize>)> {
        self.stop.store(true, Ordering::Relaxed);
        let clients = std::mem::take(&mut self.clients).into_iter();
        clients.map(|(id, client)| (id, client.join().expect("no request failed"))).collect()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Writes increasing numbers and reads each back. Only while its node is down may a request fail.
async fn count_up(
    client: &Client,
    name: &str,
    outages: &AtomicU64,
    stop: &AtomicBool,
    requests: &AtomicUsize,
) -> Vec<usize> {
    let mut acknowledged = vec![0; KEYS_OF_A_CLIENT];
    for count in 1.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let (key, before) = (count % KEYS_OF_A_CLIENT, outages.load(Ordering::SeqCst));
        let path = format!("{name}/{key}");
        let excuse = |what: String| {
            let is_excused = before % 2 == 1 || outages.load(Ordering::SeqCst) != before;
            assert!(is_excused, "{name} is up: {what}");
        };
        let put = client.put(path.as_bytes(), count.to_string(), &PutOptions::default()).await;
        match put {
            Ok(_) => acknowledged[key] = count,
            Err(error) => excuse(format!("PUT {path} {count}: {error}")),
        }
        match client.get(path.as_bytes(), &GetOptions::default()).await {
            Ok(found) => {
                let found = found.map_or(0, |found| number(&found.value));
                let is_known = (acknowledged[key]..=count).contains(&found);
                assert!(is_known, "{path} is {found}, and {} was acknowledged", acknowledged[key]);
                requests.fetch_add(2, Ordering::Relaxed);
            }
            Err(error) => {
                excuse(format!("GET {path}: {error}"));
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
    acknowledged
}

fn number(value: &[u8]) -> usize {
    std::str::from_utf8(value).ok().and_then(|text| text.parse().ok()).expect("a number")
}

/// Asks a node for a change, and does not wait for the others.
fn ask(node: &Node, epoch: u64, change: &str) -> bool {
    let path = format!("/admin/layout?epoch={epoch}&{change}");
    node.try_request("POST", &path, b"").is_ok_and(|reply| reply.status == 200)
}

fn epoch(node: &Node) -> u64 {
    node.json("/admin/layout")["epoch"].as_u64().expect("epochs have numbers")
}

fn wait_until_settled(node: &Node, members: &str) {
    eventually(&format!("the nodes are {members}"), 2 * PATIENCE, || {
        let page = node.json("/admin/layout");
        let nodes = page["nodes"].as_array().expect("a list").iter();
        let ids: Vec<_> = nodes.map(|node| node["id"].as_str().expect("a text")).collect();
        page["state"] == "settled" && ids.join(" ") == members
    });
}

fn start_to_join(cluster: &mut Cluster, id: &str) {
    cluster.start_to_join(id);
    for founder in FOUNDERS {
        eventually(&format!("{id} is ready to join"), PATIENCE, || {
            let joining = cluster.node(founder).json("/admin/layout")["joining"].clone();
            joining.as_array().is_some_and(|ids| ids.iter().any(|it| it == id))
        });
    }
}

/// Adds a node four times, and kills another node each time when the change has come to this step.
fn kill_each_node(step: Step) {
    let mut cluster = Cluster::of(3).start();
    for i in 0..DELETED {
        cluster.node("n1").put(format!("deleted/{i}"), "x").expect_status(204);
        cluster.node("n2").delete(format!("deleted/{i}")).expect_status(204);
    }
    for i in 0..VALUES {
        cluster.node("n3").put(format!("value/{i}"), vec![b'x'; VALUE_BYTES]).expect_status(204);
    }
    let load = Load::start(&cluster);
    load.served();
    for (round, victim) in FOUNDERS.into_iter().chain(["the new node"]).enumerate() {
        let joining = format!("n{}", 4 + round);
        let victim = if FOUNDERS.contains(&victim) { victim } else { joining.as_str() };
        let observer = if victim == "n2" { "n3" } else { "n2" };
        start_to_join(&mut cluster, &joining);
        let before = epoch(cluster.node("n1"));
        let change = format!("add={joining}");
        assert!(ask(cluster.node("n1"), before, &change), "n1 refuses {change}");
        eventually(&format!("the change is {step:?}"), PATIENCE, || {
            step.has_come(cluster.node(observer), before, &joining)
        });
        load.change_outage(victim);
        cluster.kill(victim);
        load.served();
        cluster.spawn(victim);
        // The vote may have ended with the node that was asked. Then the operator asks another one.
        eventually("the change has begun", PATIENCE, || {
            let observer = cluster.node(observer);
            epoch(observer) > before || (ask(observer, before, &change) && epoch(observer) > before)
        });
        wait_until_settled(cluster.node(observer), &format!("n1 n2 n3 {joining}"));
        eventually(&format!("{victim} is ready"), PATIENCE, || cluster.node(victim).is_ready());
        load.change_outage(victim);
        load.served();

        let before = epoch(cluster.node(observer));
        assert!(ask(cluster.node(observer), before, &format!("remove={joining}")));
        wait_until_settled(cluster.node("n1"), "n1 n2 n3");
        eventually(&format!("{joining} may stop"), PATIENCE, || {
            cluster.node(&joining).json("/admin/layout")["may_stop"] == true
        });
        cluster.stop(&joining);
    }
    let acknowledged = load.end();
    for node in FOUNDERS.map(|id| cluster.node(id)) {
        for (name, counts) in &acknowledged {
            for (key, count) in counts.iter().enumerate() {
                let got = node.get(format!("{name}/{key}"));
                let got = if got.status == 404 { 0 } else { number(&got.body) };
                assert!(got >= *count, "{name}/{key} is {got} at {}, not {count}", node.id());
            }
        }
        (0..DELETED).for_each(|i| drop(node.get(format!("deleted/{i}")).expect_status(404)));
        (0..VALUES).for_each(|i| drop(node.get(format!("value/{i}")).expect_status(200)));
    }
}

#[test]
#[ignore = "takes half a minute: scripts/layout-faults"]
fn each_node_may_fail_while_the_nodes_vote_on_a_change() {
    kill_each_node(Step::Asked);
}

#[test]
#[ignore = "takes half a minute: scripts/layout-faults"]
fn each_node_may_fail_when_a_change_has_begun() {
    kill_each_node(Step::Begun);
}

#[test]
#[ignore = "takes half a minute: scripts/layout-faults"]
fn each_node_may_fail_while_a_new_one_is_filled() {
    kill_each_node(Step::Filling);
}

#[test]
#[ignore = "takes half a minute: scripts/layout-faults"]
fn each_node_may_fail_when_a_change_has_ended() {
    kill_each_node(Step::Ended);
}

#[test]
fn of_two_changes_at_once_one_is_made_and_the_other_operator_is_told() {
    let mut cluster = Cluster::of(3).start();
    let joining = ["n4", "n5"];
    joining.iter().for_each(|id| start_to_join(&mut cluster, id));
    let asked: Vec<_> = [("n1", "n4"), ("n2", "n5")]
        .map(|(node, id)| {
            let addr = cluster.node(node).addr().to_string();
            thread::spawn(move || {
                run(&["layout", "change", "--yes", "--on-epoch=0", "--add", id, "--node", &addr])
            })
        })
        .into_iter()
        .map(|asking| asking.join().expect("the command runs"))
        .collect();
    let made = asked.iter().position(|done| done.code == Some(0)).expect("one of them is made");
    let other = &asked[1 - made];
    assert_eq!(other.code, Some(1), "{}{}", other.stdout, other.stderr);
    let is_told = ["another change", "a change is in progress", "planned on epoch"];
    assert!(is_told.iter().any(|text| other.stderr.contains(text)), "{}", other.stderr);
    wait_until_settled(cluster.node("n3"), &format!("n1 n2 n3 {}", joining[made]));
}
