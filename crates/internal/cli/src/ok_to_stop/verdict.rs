//! Judges whether a cluster can do without some of its nodes, and explains why not.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use anyhow::Result;
use quorate_client::internal::{Liveness, MemberState, NodeStatus, WarningKind};

use super::{
    processes,
    quorums::{Layouts, Voters},
    survey::{Member, Outsider, Survey},
};
use crate::{Usage, status::listed};

#[derive(Debug, Default)]
pub(super) struct Verdict {
    /// The nodes that were judged, as text.
    pub(super) subject: String,
    /// The shared processes among them, as text.
    pub(super) processes: Vec<String>,
    /// The requests that would fail, and the causes.
    pub(super) objections: Vec<String>,
    /// What the operator should know even if there are no objections.
    pub(super) notes: Vec<String>,
    /// Whether the check would also fail with all other nodes in good health.
    pub(super) has_no_spare: bool,
}

impl Verdict {
    pub(super) const fn is_ok(&self) -> bool {
        self.objections.is_empty()
    }
}

/// Judges the cluster without the nodes in `stopping`.
///
/// # Errors
/// [`Usage`] if one of them is unknown.
pub(super) fn judge(survey: &Survey, stopping: &[&str]) -> Result<Verdict> {
    let layouts = Layouts::new(
        &survey.layout,
        statuses(survey).all(|it| it.sloppy && !it.atomic_by_default),
    )?;
    let members = layouts.ids();
    let mut verdict = Verdict {
        subject: listed(stopping, "and"),
        processes: processes::describe(survey, stopping),
        ..Verdict::default()
    };
    for id in stopping.iter().filter(|id| !members.contains(*id)) {
        verdict.objections.extend(objection_to_outsider(survey, id, &members)?);
    }
    if !stopping.iter().any(|id| members.contains(id)) {
        return Ok(verdict);
    }

    let others: BTreeSet<&str> =
        members.iter().copied().filter(|id| !stopping.contains(id)).collect();
    let readers = others.iter().copied().filter(|id| fault(survey, id).is_none()).collect();
    let warnings = statuses(survey).flat_map(|status| &status.summary.warnings);
    let full = warnings.filter(|it| it.kind == WarningKind::DiskFull).map(|it| &*it.node).collect();
    let voters = Voters { readers, full };
    let mut shortfalls = layouts.shortfalls(&voters);
    if shortfalls.is_empty() {
        shortfalls = check_coordinators(survey, &layouts, &voters, &mut verdict.notes);
    }

    let faults = members.iter().filter_map(|id| Some(format!("{id} {}", fault(survey, id)?)));
    let full = voters.full.iter().map(|id| format!("the disk of {id} is full"));
    let faults: Vec<String> = faults.chain(full).collect();
    if !shortfalls.is_empty() {
        verdict.objections.extend(shortfalls.into_iter().chain(faults.iter().cloned()));
        if !layouts.shortfalls(&Voters { readers: others, full: BTreeSet::new() }).is_empty() {
            verdict.has_no_spare = true;
            verdict.objections.push(no_spare_node(stopping).to_owned());
        }
    }
    verdict.notes.extend(faults);
    if let Some(after) = &survey.layout.after {
        // Such a node is usually stopped for good.
        let is_leaving = |id: &&&str| {
            members.contains(*id)
                && after.iter().all(|it| it.id != **id)
                && fault(survey, id).is_none()
        };
        let leaving = stopping.iter().filter(is_leaving);
        verdict.objections.extend(
            leaving.map(|id| format!("{id} is leaving, but the layout change still needs it")),
        );
        verdict.notes.push("the layout change may not finish while a node is stopped".to_owned());
    }
    Ok(verdict)
}

fn statuses(survey: &Survey) -> impl Iterator<Item = &NodeStatus> {
    survey.members.values().filter_map(|member| member.status.as_ref())
}

/// A clause that says why a member does not count toward quorums, or `None` if it does.
fn fault(survey: &Survey, id: &str) -> Option<String> {
    let Survey { layout, members, .. } = survey;
    let member = members.get(id);
    let is_behind =
        member.and_then(|it| it.status.as_ref()).is_some_and(|it| it.epoch < layout.epoch);
    match member.map(|it| &it.readiness) {
        _ if layout.suspended.iter().any(|it| it == id) => Some("is suspended".to_owned()),
        _ if layout.lost.iter().any(|it| it == id) => Some("is declared lost".to_owned()),
        None => Some("has not been reached yet".to_owned()),
        Some(Err(clause)) => Some(clause.clone()),
        _ if is_behind => Some(format!("has not learned of epoch {} yet", layout.epoch)),
        _ if survey.views_of(id).any(|view| view.disputed) => {
            Some("is run by two processes".to_owned())
        }
        // A node with a faulty disk stays ready if the others cannot do without it.
        Some(Ok(())) => statuses(survey)
            .flat_map(|status| &status.summary.warnings)
            .any(|it| it.node == id && it.kind.is_disk_fault())
            .then(|| "has a disk that does not store writes".to_owned()),
    }
}

/// Describes the requests that would fail at some of the `voters`. Clients may use any of them, and each counts only on the peers
/// that it reaches.
fn check_coordinators(
    survey: &Survey,
    layouts: &Layouts,
    voters: &Voters<'_>,
    notes: &mut Vec<String>,
) -> Vec<String> {
    let mut shortfalls = Vec::new();
    let mut causes = Vec::new();
    let mut checked = BTreeSet::new();
    for &id in &voters.readers {
        let member = &survey.members[id];
        if member.status.is_none() && member.cluster.is_none() {
            notes.push(format!("{id} is ready, but has not reported which peers it reaches"));
        }
        let mut reached = voters.clone();
        reached.readers.retain(|&peer| {
            let cause = if peer == id { None } else { link_fault(member, id, peer) };
            let is_reached = cause.is_none();
            causes.extend(cause);
            is_reached
        });
        let zone = layouts.zone_of(id);
        if !checked.insert((zone, reached.clone())) {
            continue;
        }
        let mut found = layouts.shortfalls(&reached);
        if let Some(zone) = zone {
            let local = layouts.local_shortfalls(zone, &reached);
            found.extend(local.avoidable);
            notes.extend(local.inherent);
        }
        let place = if reached == *voters { String::new() } else { format!("at {id}, ") };
        shortfalls.extend(found.into_iter().map(|text| format!("{place}{text}")));
    }
    if !shortfalls.is_empty() {
        shortfalls.extend(causes);
    }
    shortfalls
}

/// Explains why node `id` does not count the responses of `peer`.
fn link_fault(member: &Member, id: &str, peer: &str) -> Option<String> {
    let Some(status) = &member.status else {
        let views = &member.cluster.as_ref()?.nodes;
        let is_up = views.iter().any(|it| it.id == peer && it.state == MemberState::Up);
        return (!is_up).then(|| format!("{id} cannot reach {peer}"));
    };
    match status.peers.get(peer).filter(|view| view.state == Liveness::Up) {
        None => Some(format!("{id} cannot reach {peer}")),
        Some(view) if view.recovering => {
            Some(format!("{id} has not learned yet that {peer} is rebuilt"))
        }
        Some(_) if status.peers_behind.iter().any(|it| it == peer) => {
            Some(format!("{peer} rejects the writes of {id}, because their clocks differ"))
        }
        Some(_) => None,
    }
}

/// Explains why a node that owns no keys is still needed, if it is.
fn objection_to_outsider(
    survey: &Survey,
    id: &str,
    members: &BTreeSet<&str>,
) -> Result<Option<String>, Usage> {
    if survey.layout.joining.iter().any(|it| it == id) {
        return Ok(None);
    }
    if survey.members.get(id).is_some_and(|member| member.status.is_some()) {
        return Ok(Some(format!("{id} has yet to learn that it has left the cluster")));
    }
    let Some(Outsider { layout: own, .. }) = survey.outsiders.get(id) else {
        let members = listed(&members.iter().copied().collect::<Vec<_>>(), "and");
        return Err(Usage(format!(
            "{id} is not a member; the cluster has {members}. To check a node that has left, pass only its address to --node"
        )));
    };
    Ok((!own.may_stop).then(|| own.summary.clone()))
}

/// The remedy if the check would also fail with all other nodes in good health.
const fn no_spare_node(stopping: &[&str]) -> &'static str {
    match stopping {
        [_] => {
            "these quorums cannot spare a node even if all others are up; see \"If no node can be spared\" in docs/operations/running.md"
        }
        _ => {
            "these nodes cannot be spared together even if all others are up; stop fewer at a time"
        }
    }
}
