//! A cluster with data and clients, and the operator's actions on it.

use std::time::Duration;

use quorate_tests::{Cluster, Node, PATIENCE, eventually, now, run};
use quorate_torture::HotKeys;

use crate::{FOUNDERS, load::Load};

/// Enough values that each layout change takes more than 20 s under client load.
const VALUES: usize = 2_000_000;
const DELETED: usize = 200;
const MAX_CHANGE: Duration = Duration::from_mins(5);

/// The step of a layout change at which a node is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The change was requested, and the nodes are voting on it.
    Asked,
    /// The change has begun.
    Begun,
    /// A new owner has completed an exchange with one of the old owners.
    Filling,
    /// The change has ended.
    Ended,
}

impl Step {
    pub(crate) const ALL: [Self; 4] = [Self::Asked, Self::Begun, Self::Filling, Self::Ended];

    /// Whether `node` has reached this step of the layout change that follows `epoch`.
    fn has_come(self, node: &Node, epoch: u64) -> bool {
        let page = node.json("/admin/layout");
        let has_begun = page["epoch"].as_u64() > Some(epoch);
        let has_ended = has_begun && page["state"] == "settled";
        let mut progress = page["progress"].as_array().into_iter().flatten();
        match self {
            Self::Asked => true,
            Self::Begun => has_begun,
            Self::Filling => has_ended || progress.any(|it| it["compared_with"][0].is_string()),
            Self::Ended => has_ended,
        }
    }
}

pub(crate) struct Trial {
    load: Load,
    hot_keys: HotKeys,
    cluster: Cluster,
    /// The keys with numbers below this have been deleted.
    deleted: usize,
}

impl Trial {
    pub(crate) fn start() -> Self {
        let cluster = Cluster::of(FOUNDERS.len()).start();
        let bench = format!(
            "bench --load --keys={VALUES} --key-prefix=value/ --connections=256 --timeout=10s --mix=get --secs=1s \
             --warm-up=0s --nodes={}",
            cluster.node("n1").addr()
        );
        let loaded = run(&bench.split(' ').collect::<Vec<_>>());
        assert_eq!(loaded.code, Some(0), "{}", loaded.stderr);
        let load = Load::start(&cluster);
        let hot_keys = HotKeys::start(cluster.nodes());
        let mut trial = Self { load, hot_keys, cluster, deleted: 0 };
        trial.delete_some("n1");
        trial
    }

    pub(crate) fn start_to_join(&mut self, id: &str) {
        self.cluster.start_to_join(id);
        for founder in FOUNDERS {
            eventually(&format!("{id} is ready to join"), PATIENCE, || {
                let page = self.cluster.node(founder).json("/admin/layout");
                page["joining"].as_array().is_some_and(|ids| ids.iter().any(|it| it == id))
            });
        }
    }

    /// Requests a layout change from a node, without waiting for the vote. Returns whether the node proposed it.
    pub(crate) fn ask(&self, id: &str, epoch: u64, change: &str) -> bool {
        let path = format!("/admin/layout?epoch={epoch}&{change}");
        self.cluster.node(id).try_request("POST", &path, b"").is_ok_and(|reply| reply.status == 200)
    }

    /// Performs a layout change, and asserts that it results in `members`. Each node in `kills` is killed at its step
    /// and then restarted.
    pub(crate) fn change(&mut self, change: &str, kills: &[(Step, &str)], members: &str) {
        let before = self.epoch("n1");
        let start = now();
        eventually(&format!("n1 proposes {change}"), PATIENCE, || self.ask("n1", before, change));
        for &(step, victim) in kills {
            let observer = if victim == "n2" { "n1" } else { "n2" };
            eventually(&format!("{change} is {step:?}"), MAX_CHANGE, || {
                step.has_come(self.cluster.node(observer), before)
            });
            self.kill(victim);
            self.delete_some(observer);
            self.cluster.spawn(victim);
            // The vote is lost if the proposing node was killed. In that case, request the change from another node.
            eventually(&format!("{change} has begun"), PATIENCE, || {
                let has_begun = self.epoch(observer) > before;
                if !has_begun {
                    self.ask(observer, before, change);
                }
                has_begun
            });
            eventually(&format!("{victim} is back"), PATIENCE, || self.is_back(victim));
            self.load.change_outage(victim);
            self.load.served();
        }
        assert_eq!(self.members_after(before), members);
        println!("{change} took {:.0?} with kills at {kills:?}", now() - start);
    }

    /// Waits until the layout change that follows `epoch` completes, and returns the ids of the members.
    pub(crate) fn members_after(&self, epoch: u64) -> String {
        let node = self.cluster.node("n1");
        eventually("the change has ended", MAX_CHANGE, || Step::Ended.has_come(node, epoch));
        let page = node.json("/admin/layout");
        let nodes = page["nodes"].as_array().expect("a list").iter();
        nodes.map(|node| node["id"].as_str().expect("a text")).collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn kill(&mut self, id: &str) {
        self.load.change_outage(id);
        self.cluster.kill(id);
        self.load.served();
    }

    pub(crate) fn stop_removed(&mut self, id: &str) {
        eventually(&format!("{id} may stop"), PATIENCE, || self.may_stop(id));
        self.cluster.stop(id);
    }

    /// Checks that no write is lost, no deleted key is back, and the histories of the hot keys are linearizable.
    pub(crate) fn end(self) {
        let node = self.cluster.node("n1");
        self.load.end(node);
        let report = self.hot_keys.end();
        println!(
            "{} operations of hot keys in order, {} undecided",
            report.in_order, report.undecided
        );
        assert!(report.violations.is_empty(), "{}", report.tables.join("\n"));
        assert!(report.in_order > 10 * report.undecided, "too few histories were judged");

        let listed = run(&["list", "value/", "--node", &node.addr().to_string()]);
        assert_eq!(listed.code, Some(0), "{}", listed.stderr);
        let number = |key: &str| key["value/".len()..].parse::<usize>().expect("a number");
        assert_eq!(listed.stdout.lines().map(number).min(), Some(self.deleted), "the first key");
        assert_eq!(listed.stdout.lines().count(), VALUES - self.deleted);
    }

    fn delete_some(&mut self, at: &str) {
        for number in self.deleted..self.deleted + DELETED {
            let path = format!("/kv/value/{number}?timeout_ms=10000");
            self.cluster.node(at).request("DELETE", &path, "").expect_status(204);
        }
        self.deleted += DELETED;
    }

    /// Whether this node is serving again or is no longer needed, so that it is safe to kill another one.
    fn is_back(&self, id: &str) -> bool {
        self.cluster.node(id).is_ready() || self.may_stop(id)
    }

    fn may_stop(&self, id: &str) -> bool {
        let page = self.cluster.node(id).try_json("GET", "/admin/layout", b"");
        page.is_ok_and(|page| page["may_stop"] == true)
    }

    fn epoch(&self, id: &str) -> u64 {
        self.cluster.node(id).json("/admin/layout")["epoch"].as_u64().expect("epochs have numbers")
    }
}
