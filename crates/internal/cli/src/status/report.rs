//! Judges the state of each member, and of the cluster.
//!
//! Nodes can disagree, so no node's own summary is shown. Each member gets one [`State`], and the summary, the table,
//! the notes and `--check` are all derived from those.

use std::{cmp::Reverse, time::Duration};

use quorate_client::internal::{
    Liveness, NodeStatus, PeerView, Readiness, Voting, Warning, WarningKind,
};

use super::entry::{Entries, Entry};

/// How long a node may be down before `--check` fails. This leaves time for a restart.
const MAX_DOWN: Duration = Duration::from_secs(60);

/// The state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Ready,
    /// The node does not respond to this command, but its peers can reach it.
    Up,
    /// The node reports that it is ready, but none of its peers can reach it.
    Isolated,
    Rebuilding,
    /// The node is not ready, and its peers reject it because it belongs to another cluster.
    Foreign,
    /// Two processes run under this node's id.
    Disputed,
    /// The node is not ready for another reason.
    NotReady,
    Down,
}

/// A member of the cluster.
pub(super) struct Member<'a> {
    pub(super) id: &'a str,
    pub(super) page: &'a Entry,
    pub(super) state: State,
    /// The report of the peer that saw this node most recently, or an empty one if there is none.
    pub(super) last_seen: PeerView,
    /// The handshake error of a [foreign](State::Foreign) node.
    rejection: Option<&'a str>,
}

/// The state of a cluster, as far as its nodes' responses show it.
pub(super) struct Report<'a> {
    pub(super) members: Vec<Member<'a>>,
    /// The ids and statuses of nodes that responded but are not members.
    pub(super) outsiders: Vec<(&'a str, &'a Entry)>,
    /// The status of the node with the healthiest view in the latest epoch. A node that is cut off wrongly reports the
    /// others as down.
    pub(super) best: &'a NodeStatus,
}

impl<'a> Report<'a> {
    /// Judges the output of [`super::collect::status`].
    pub(super) fn new(entries: &'a Entries) -> Self {
        let nodes = entries.iter().map(|(id, page)| (id.as_str(), page));
        let best = entries.iter().min_by_key(|(id, page)| {
            let status = &page.status;
            // A joining node does not know the progress of the other nodes.
            let is_joining = status.change.as_ref().is_some_and(|it| it.joining.contains(id));
            (
                !page.responds(),
                rejection(entries, id).is_some(),
                Reverse(status.epoch),
                !status.member,
                status.state != Readiness::Ready,
                status.summary.level,
                is_joining,
            )
        });
        let best = &best.expect("at least one node has responded").1.status;
        let (members, outsiders): (Vec<_>, Vec<_>) =
            nodes.partition(|(_, page)| page.status.member);
        let mut observers: Vec<_> = members
            .iter()
            .filter(|(_, page)| page.responds())
            .map(|&(_, page)| &page.status)
            .collect();
        if observers.is_empty() {
            observers.push(best);
        }
        let members = members.into_iter().map(|(id, page)| {
            let views: Vec<_> = observers.iter().filter_map(|it| it.peers.get(id)).collect();
            let last_seen = views.iter().copied().min_by_key(|view| {
                (view.state != Liveness::Up, view.last_seen_ms.unwrap_or(u64::MAX))
            });
            let last_seen = last_seen.cloned().unwrap_or_default();
            let rejection = rejection(entries, id);
            let state =
                if rejection.is_some() { State::Foreign } else { state(page, &views, &last_seen) };
            Member { id, page, state, last_seen, rejection }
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
        ids.filter(|id| {
            member.page.status.peers.get(*id).is_some_and(|it| it.state == Liveness::Down)
        })
        .collect()
    }

    /// A sentence about the requests that the cluster cannot serve, or `None` if it can serve all.
    pub(super) fn outage(&self) -> Option<String> {
        if let Some(outage) = self.best.summary.outage.as_deref() {
            return Some(outage.to_owned());
        }
        let serves =
            |it: &Member<'_>| it.page.status.state == Readiness::Ready || it.state == State::Up;
        if self.members.iter().any(serves) {
            self.atomic_outage()
        } else {
            Some("No node is ready.".to_owned())
        }
    }

    /// The outage that only members with an atomic default have, because their requests need more replicas.
    fn atomic_outage(&self) -> Option<String> {
        let is_stricter = |it: &&Member<'_>| {
            let status = &it.page.status;
            status.atomic_by_default
                && !self.best.atomic_by_default
                && status.epoch == self.best.epoch
                && self.unreachable_from(it).is_empty()
        };
        self.members.iter().filter(is_stricter).find_map(|it| {
            let outage = it.page.status.summary.outage.as_deref()?;
            Some(format!("{outage} This applies to {}, whose default is atomic.", it.id))
        })
    }

    /// A sentence about the layout change in progress, if there is one.
    pub(super) fn change(&self) -> Option<&'a str> {
        self.best.summary.change.as_ref().map(|change| &*change.text)
    }

    /// The cluster's level and the one that `upgrade finish` would enable, once all members are ready and run the same release.
    pub(super) fn unfinished_upgrade(&self) -> Option<(u32, u32)> {
        let level = self.members.iter().map(|it| it.page.status.level).max()?;
        let newest = self.best.newest_level;
        let is_upgraded =
            |it: &Member<'_>| it.state == State::Ready && it.page.status.newest_level == newest;
        (level < newest && self.members.iter().all(is_upgraded)).then_some((level, newest))
    }

    /// The warnings of the healthiest node, and those of each member about itself, most severe first.
    pub(super) fn warnings(&self) -> Vec<&'a Warning> {
        let own = self.members.iter().flat_map(|member| {
            member.page.status.summary.warnings.iter().filter(|it| it.node == member.id)
        });
        // During an upgrade, the healthiest node may be of a release that lacks some warnings about the archive.
        let is_newer = |it: &&Member<'_>| {
            it.state == State::Ready && it.page.status.newest_level > self.best.newest_level
        };
        let newer = self.members.iter().find(is_newer).map(|it| &it.page.status.summary.warnings);
        let archive = newer.into_iter().flatten().filter(|it| {
            matches!(it.kind, WarningKind::ArchiveStalled | WarningKind::ArchiveBaseFailing)
        });
        let mut warnings: Vec<_> = own.chain(archive).chain(&self.best.summary.warnings).collect();
        warnings.sort_by_key(|it| (it.kind, &it.text));
        warnings.dedup_by_key(|it| &it.text);
        warnings
    }

    /// Lists the problems that make `--check` fail. A node that only lags is not one of them.
    pub(super) fn failures(&self) -> Vec<String> {
        let mut failures: Vec<_> =
            self.outage().map(|_| super::text::summary(self)).into_iter().collect();
        let is_starting =
            |kind| kind == WarningKind::ArchiveStalled && self.best.summary.is_archive_starting;
        failures.extend(
            self.warnings()
                .iter()
                .filter(|it| it.kind.is_failure() && !is_starting(it.kind))
                .map(|it| it.text.clone()),
        );
        failures.extend(self.members.iter().filter_map(|it| {
            Some(format!("{} is rejected by its peers: {}", it.id, it.rejection?))
        }));
        // A node that was never seen has been down for at least as long as a peer has been running.
        let uptime_ms = self.members.iter().filter_map(|it| it.page.status.uptime_ms).max();
        for member in self.members.iter().filter(|it| it.state == State::Down) {
            let down_ms = member.last_seen.last_seen_ms.or(uptime_ms);
            if let Some(ms) = down_ms.filter(|ms| Duration::from_millis(*ms) > MAX_DOWN) {
                failures.push(format!("{} has been down for {}", member.id, span(ms)));
            }
        }
        failures
    }
}

/// The error with which a ready node rejects the running node `id` as one of another cluster. Both sides report such an error, so it
/// counts only against a node that is not ready.
fn rejection<'a>(entries: &'a Entries, id: &str) -> Option<&'a str> {
    let is_ready = |page: &Entry| page.status.state == Readiness::Ready;
    entries.get(id).filter(|page| page.responds() && !is_ready(page))?;
    let mut views =
        entries.values().filter(|page| is_ready(page)).filter_map(|it| it.status.peers.get(id));
    views.find_map(PeerView::other_cluster_error)
}

/// Judges a member by its own status, or by its peers' `views` of it where they know better.
fn state(page: &Entry, views: &[&PeerView], last_seen: &PeerView) -> State {
    let is_rebuilding = if page.responds() {
        page.status.standing.state == Voting::Recovering
    } else {
        last_seen.recovering
    };
    if page.is_down {
        State::Down
    } else if views.iter().any(|view| view.disputed) {
        State::Disputed
    } else if is_rebuilding {
        State::Rebuilding
    } else if !page.responds() {
        State::Up
    } else if page.status.state != Readiness::Ready {
        State::NotReady
    } else if !views.is_empty() && views.iter().all(|view| view.state == Liveness::Down) {
        State::Isolated
    } else {
        State::Ready
    }
}

/// Formats milliseconds in a single unit, rounded down.
pub(super) fn span(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}
