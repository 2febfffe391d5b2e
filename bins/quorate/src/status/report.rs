//! Judges the state of each member, and of the cluster.
//!
//! Nodes can disagree, so no node's own summary is shown. Each member gets one [`State`], and the summary, the table,
//! the notes and `--check` are all derived from those.

use std::time::Duration;

use serde_json::Value;

/// How long a node may be down before `--check` fails. This leaves time for a restart.
const MAX_DOWN: Duration = Duration::from_secs(60);

/// The start of the sentence about a layout change in a node's summary.
const CHANGING: &str = "The layout is changing: ";

/// The state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Ready,
    /// The node does not respond to this command, but its peers can reach it.
    Up,
    /// The node reports that it is ready, but none of its peers can reach it.
    Isolated,
    Rebuilding,
    /// Two processes run under this node's id.
    Disputed,
    /// The node is not ready for another reason.
    NotReady,
    Down,
}

/// A member of the cluster.
pub(super) struct Member<'a> {
    pub(super) id: &'a str,
    pub(super) page: &'a Value,
    pub(super) state: State,
    /// The report of the peer that saw this node most recently, or null if there is none.
    pub(super) last_seen: &'a Value,
}

/// The state of a cluster, as far as its nodes' responses show it.
pub(super) struct Report<'a> {
    pub(super) members: Vec<Member<'a>>,
    /// The ids and statuses of nodes that responded but are not members.
    pub(super) outsiders: Vec<(&'a str, &'a Value)>,
    /// The status of the node with the healthiest view in the latest epoch. A node that is cut off wrongly reports the
    /// others as down.
    pub(super) best: &'a Value,
}

/// Whether a status came from the node itself rather than from its peers.
pub(super) fn responds(page: &Value) -> bool {
    page.get("peers").is_some()
}

pub(super) fn epoch_of(page: &Value) -> u64 {
    page["epoch"].as_u64().unwrap_or(0)
}

impl<'a> Report<'a> {
    /// Judges the output of [`super::collect::status`].
    pub(super) fn new(status: &'a Value) -> Self {
        let nodes = status["nodes"].as_object().into_iter().flatten();
        let nodes = nodes.map(|(id, page)| (id.as_str(), page));
        let best = nodes.clone().filter(|(_, page)| responds(page)).min_by_key(|(id, page)| {
            let level = ["ok", "degraded"].iter().position(|it| page["summary"]["level"] == *it);
            // A joining node does not know the progress of the other nodes.
            let is_joining = ids(&page["change"]["joining"]).contains(id);
            let epoch = std::cmp::Reverse(epoch_of(page));
            (
                epoch,
                page["member"] == false,
                page["state"] != "ready",
                level.unwrap_or(2),
                is_joining,
            )
        });
        let best = best.map_or(&Value::Null, |(_, page)| page);
        let (members, outsiders): (Vec<_>, Vec<_>) =
            nodes.partition(|(_, page)| page["member"] != false);
        let mut observers: Vec<&Value> =
            members.iter().map(|(_, page)| *page).filter(|page| responds(page)).collect();
        if observers.is_empty() {
            observers.push(best);
        }
        let members = members.into_iter().map(|(id, page)| {
            let views: Vec<_> = observers.iter().filter_map(|it| it["peers"].get(id)).collect();
            let last_seen = views.iter().copied().min_by_key(|view| {
                (view["state"] != "up", view["last_seen_ms"].as_u64().unwrap_or(u64::MAX))
            });
            let last_seen = last_seen.unwrap_or(&Value::Null);
            Member { id, page, state: state(page, &views, last_seen), last_seen }
        });
        Self { members: members.collect(), outsiders, best }
    }

    /// The ids of the members in a state.
    pub(super) fn those(&self, state: State) -> Vec<&'a str> {
        self.members.iter().filter(|it| it.state == state).map(|it| it.id).collect()
    }

    /// The members that are running, but that `member` considers down.
    pub(super) fn unreachable_from(&self, member: &Member<'_>) -> Vec<&'a str> {
        let running = self.members.iter().filter(|other| other.state != State::Down);
        let ids = running.map(|other| other.id);
        ids.filter(|id| member.page["peers"][id]["state"] == "down").collect()
    }

    /// A sentence about the requests that the cluster cannot serve, or `None` if it can serve all.
    pub(super) fn outage(&self) -> Option<String> {
        if self.best["summary"]["level"] == "failing" {
            // Only the first sentence: the rest names nodes, from that node's point of view.
            let text = self.best["summary"]["text"].as_str().unwrap_or("Too few replicas.");
            return text.split_inclusive(". ").next().map(|it| it.trim_end().to_owned());
        }
        let serves = |it: &Member<'_>| it.page["state"] == "ready" || it.state == State::Up;
        (!self.members.iter().any(serves)).then(|| "No node is ready.".to_owned())
    }

    /// A sentence about the layout change in progress, if there is one.
    pub(super) fn change(&self) -> Option<&'a str> {
        let text = self.best["summary"]["text"].as_str()?;
        text.find(CHANGING).map(|at| &text[at..])
    }

    /// Lists the problems that make `--check` fail. A node that only lags is not one of them.
    pub(super) fn failures(&self) -> Vec<String> {
        let mut failures: Vec<_> =
            self.outage().map(|_| super::text::summary(self)).into_iter().collect();
        // A node that was never seen has been down for at least as long as a peer has been running.
        let uptime_ms = self.members.iter().filter_map(|it| it.page["uptime_ms"].as_u64()).max();
        for member in self.members.iter().filter(|it| it.state == State::Down) {
            let down_ms = member.last_seen["last_seen_ms"].as_u64().or(uptime_ms);
            if let Some(ms) = down_ms.filter(|ms| Duration::from_millis(*ms) > MAX_DOWN) {
                failures.push(format!("{} has been down for {}", member.id, span(ms)));
            }
        }
        failures
    }
}

/// Judges a member by its own status, or by its peers' `views` of it where they know better.
fn state(page: &Value, views: &[&Value], last_seen: &Value) -> State {
    let is_rebuilding = match responds(page) {
        true => page["standing"]["state"] == "recovering",
        false => last_seen["recovering"] == true,
    };
    if page["state"] == "down" {
        State::Down
    } else if views.iter().any(|view| view["disputed"] == true) {
        State::Disputed
    } else if is_rebuilding {
        State::Rebuilding
    } else if !responds(page) {
        State::Up
    } else if page["state"] != "ready" {
        State::NotReady
    } else if !views.is_empty() && views.iter().all(|view| view["state"] == "down") {
        State::Isolated
    } else {
        State::Ready
    }
}

/// Returns the strings in a JSON array.
pub(super) fn ids(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

/// Formats milliseconds in a single unit, rounded down.
pub(super) fn span(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}
