//! Checks the history of a run.

use std::{collections::BTreeMap, fmt::Write as _, time::Duration};

use quorate_checkers::{self as check, Call, History, Last, Violation};
use quorate_record::{Key, NodeId};
use quorate_tests::Cluster;

use crate::{
    Options, Report,
    clients::{Family, RequestRecord, is_success},
    conditions::Timeline,
    nemesis::FaultReport,
    report::Availability,
    stores::{Dumps, OWNERS, Placement, record_of},
};

/// The timings and the fault report of a finished run.
pub(crate) struct Ended {
    /// When the last fault ended. `settled_us` is when the cluster had recovered.
    pub(crate) end_us: u64,
    pub(crate) settled_us: u64,
    pub(crate) equal_after: Option<Duration>,
    pub(crate) hintless_after: Option<Duration>,
    pub(crate) faults: FaultReport,
}

pub(crate) fn judge(
    options: &Options,
    cluster: &Cluster,
    placement: &Placement,
    dumps: Result<Dumps, String>,
    timeline: &Timeline,
    mut asked: Vec<RequestRecord>,
    ended: Ended,
) -> Report {
    asked.sort_by_key(|asked| asked.invoke_us);
    let history = history_of(&asked);
    let FaultReport { log, counts, mut violations, longest_recovery } = ended.faults;
    let mut found: Vec<Violation> = Vec::new();

    let last = end_of(cluster, placement, &history);
    let last =
        last.map_err(|why| violations.push(format!("the final records are unknown: {why}"))).ok();
    let atomic = |op| {
        let request = &history.op(op).request;
        Family::is_atomic(&request.key) && request.needed > 1
    };
    found.extend(check::honest(&history, |key| placement.owners(key)));
    found.extend(check::regular(&history, |_| true));
    found.extend(check::order(&history, |_| true));
    found.extend(check::read_order(&history, atomic));
    let not_atomic = check::atomic(&history, false, atomic).into_iter();
    found.extend(not_atomic.filter(|it| !check::is_rewritten_tombstone(&history, it)));
    if let Some(last) = &last {
        found.extend(check::durable(&history, last, |_| true));
        found.extend(check::resurrection(&history, last, Some(ended.settled_us), |_| true));
    }
    match &dumps {
        Ok(dumps) => found.extend(dumps.differences(placement)),
        Err(why) => violations.push(format!("the records of a node are unknown: {why}")),
    }

    let mut tables: BTreeMap<Key, String> = BTreeMap::new();
    for violation in &found {
        let key = &violation.key;
        tables.entry(key.clone()).or_insert_with(|| table(key, &history, cluster, placement));
    }
    violations.extend(found.iter().map(|it| format!("[{}] {it}", it.fault.checker())));
    let (available, missed) = availability(cluster, &asked, placement, timeline, ended.end_us);
    Report {
        kind: options.kind,
        seed: options.seed,
        time: Duration::from_micros(ended.end_us),
        counts,
        outcomes: outcomes(&asked),
        available,
        missed,
        equal_after: ended.equal_after,
        hintless_after: ended.hintless_after,
        longest_recovery,
        violations,
        tables: tables.into_values().collect(),
        log,
        node_logs: cluster.nodes().iter().map(|node| (node.id().to_owned(), node.log())).collect(),
    }
}

fn history_of(asked: &[RequestRecord]) -> History {
    let mut history = History::new(OWNERS);
    for RequestRecord { request, invoke_us, answer, .. } in asked {
        let op = history.invoke(request.clone(), *invoke_us);
        match answer {
            Some((at_us, outcome)) => history.answer(op, *at_us, outcome.clone()),
            None => history.abandon(op),
        }
    }
    history
}

/// The newest record of each key on its owners.
fn end_of(
    cluster: &Cluster,
    placement: &Placement,
    history: &History,
) -> Result<BTreeMap<Key, Last>, String> {
    let mut last: BTreeMap<Key, Last> = BTreeMap::new();
    for (key, _) in history.keys() {
        for owner in placement.owners(key) {
            let Some((held, value)) = record_of(cluster.node(owner.as_str()), key)? else {
                continue;
            };
            let end = Last { version: held.version, value };
            let known = last.entry(key.clone()).or_insert(end);
            if known.version < end.version {
                *known = end;
            }
        }
    }
    Ok(last)
}

fn table(key: &Key, history: &History, cluster: &Cluster, placement: &Placement) -> String {
    let owners = placement.owners(key);
    let names: Vec<_> = owners.iter().map(NodeId::as_str).collect();
    let mut table = format!("{key}, owned by {}\n{}", names.join(" "), history.table_of_key(key));
    for node in cluster.nodes() {
        let held = match record_of(node, key) {
            Ok(Some((held, Some(value)))) => format!("{} put {value}", held.version),
            Ok(Some((held, None))) => format!("{} deleted", held.version),
            Ok(None) => "nothing".to_owned(),
            Err(why) => format!("an unknown record: {why}"),
        };
        let _ = writeln!(table, "{} holds {held}", node.id());
    }
    table
}

/// Counts the requests that were required to succeed and those of them that did, and lists the reasons why the others
/// failed.
fn availability(
    cluster: &Cluster,
    asked: &[RequestRecord],
    placement: &Placement,
    timeline: &Timeline,
    end_us: u64,
) -> (Availability, Vec<String>) {
    let number = |id: &NodeId| cluster.nodes().iter().position(|node| node.id() == id.as_str());
    let mut available = Availability::default();
    let mut missed = Vec::new();
    for one in asked.iter().filter(|one| one.invoke_us < end_us) {
        // A client that got no response may have waited until the faults ended.
        let returned_us = one.answer.as_ref().map_or(end_us, |(at_us, _)| *at_us);
        let conditions = timeline.during(one.invoke_us, returned_us);
        let request = &one.request;
        let owners: Vec<usize> = placement.owners(&request.key).iter().filter_map(number).collect();
        let fallbacks = request.sloppy && request.call != Call::Get;
        if conditions.must_succeed(one.node, &owners, request.needed, fallbacks) {
            available.requests += 1;
            if one.answer.as_ref().is_some_and(|(_, outcome)| is_success(outcome)) {
                available.succeeded += 1;
            } else {
                let at_us = one.invoke_us;
                let key = &request.key;
                let took_ms = (returned_us - one.invoke_us) / 1_000;
                missed.push(format!(
                    "{at_us} µs, {took_ms} ms: {:?} of {key} by {}: {}",
                    request.call, request.coordinator, one.reason
                ));
            }
        }
    }
    (available, missed)
}

fn outcomes(asked: &[RequestRecord]) -> BTreeMap<&'static str, u64> {
    let mut outcomes = BTreeMap::new();
    for one in asked {
        let kind = one.request.call;
        let outcome = one.answer.as_ref().map(|(_, outcome)| outcome);
        let name = match (kind, outcome) {
            (_, Some(outcome)) if is_success(outcome) => match kind {
                Call::Put { .. } => "puts acked",
                Call::Delete { .. } => "deletes acked",
                Call::Get => "reads answered",
            },
            (Call::Get, _) => "reads failed",
            (_, Some(check::OpOutcome::Rejected)) => "writes rejected",
            _ => "writes indeterminate",
        };
        *outcomes.entry(name).or_default() += 1;
    }
    outcomes
}
