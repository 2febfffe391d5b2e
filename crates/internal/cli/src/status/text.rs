//! Formats a [`Report`] for humans.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use quorate_client::internal::{AuthStatus, MemberChange, Quorum};
use quorate_server::size;

use super::report::{Member, Report, State, span};
use crate::{nodes::has_local_admin_addr, times};

const COLUMNS: [&str; 8] = ["node", "address", "state", "keys", "size", "hints", "lag", "differs"];

const OPEN_TO_CLIENTS: &str = "clients need no token: anyone who can reach a node can read and write all data (see client_auth)";

/// Formats a summary, N, R, W, the version and the default consistency, one line per member, and notes about any problems.
pub(super) fn render(report: &Report<'_>) -> String {
    let count = counted(report.members.len() as u64, "node");
    let Quorum { n, r, w } = report.best.quorum;
    let settings = format!("{count}, N={n} R={r} W={w}{}{}", versions(report), consistency(report));
    let mut text =
        format!("{}\n{settings}\n{}\n{}", summary(report), archive(report), table(report));
    text += &zones(report);
    text += &groups(report);
    let mut notes = notes(report);
    notes.extend(report.warnings().iter().map(|it| format!("warning: {}", it.text)));
    if !notes.is_empty() {
        text += &format!("\n{}\n", notes.join("\n"));
    }
    text
}

/// Formats a line about each archive that has a base.
fn archive(report: &Report<'_>) -> String {
    let summary = &report.best.summary;
    let archives = match summary.archives.len() {
        0 | 1 => vec![(String::new(), summary.archive)],
        _ => summary.archives.iter().map(|(name, it)| (format!(" {name}"), *it)).collect(),
    };
    let lines = archives.into_iter().filter_map(|(name, archive)| {
        let time = times::show(archive?.complete_s);
        let age = span(archive?.behind_s.saturating_mul(1_000));
        Some(format!("The archive{name} is complete up to {time} ({age} ago).\n"))
    });
    lines.collect()
}

/// Formats one line per zone, with its nodes and its round trips to the other zones. Empty unless there are several.
fn zones(report: &Report<'_>) -> String {
    let summary = &report.best.summary;
    let Some(zone_loss) = &summary.zone_loss else { return String::new() };
    let lines = summary.zones.iter().map(|zone| {
        let members = report.members.iter().filter(|it| zone.nodes.iter().any(|id| id == it.id));
        let view = members.map(|it| &it.page.status.summary.zones).find(|zones| !zones.is_empty());
        let others = view.into_iter().flatten().filter(|other| other.name != zone.name);
        let trips: Vec<_> =
            others.filter_map(|it| Some(format!("{:.1} ms to {}", it.rtt_ms?, it.name))).collect();
        let trips = if trips.is_empty() {
            String::new()
        } else {
            format!(" (round trip: {})", trips.join(", "))
        };
        format!("zone {}: {}{trips}", zone.name, zone.nodes.join(", "))
    });
    let lines: Vec<_> = lines
        .chain([zone_loss.clone()])
        .map(|line| line.replace(char::is_control, "\u{fffd}"))
        .collect();
    format!("\n{}\n", lines.join("\n"))
}

/// Formats one line per replica group, with its nodes and its share of the keys.
fn groups(report: &Report<'_>) -> String {
    let lines = report.best.summary.groups.iter().map(|group| {
        let nodes = group.nodes.join(", ");
        let percent = group.share * 100.0;
        let line = format!("group {}: {nodes} ({percent:.1} % of the keys)", group.name);
        line.replace(char::is_control, "\u{fffd}") + "\n"
    });
    let text: String = lines.collect();
    if text.is_empty() { text } else { format!("\n{text}") }
}

/// The clause that names the releases of the members that have responded.
fn versions(report: &Report<'_>) -> String {
    let version = |it: &Member<'_>| Some(format!("version {}", it.page.status.version.as_ref()?));
    by_member(report, version).map(|text| format!(" ({text})")).unwrap_or_default()
}

/// The clause that names the default consistency of the members that have responded.
fn consistency(report: &Report<'_>) -> String {
    let setting = |it: &Member<'_>| {
        let name = match &it.page.status {
            status if status.atomic_by_default => "atomic",
            status if status.plain_by_default => "plain",
            _ => "default",
        };
        it.page.responds().then(|| name.to_owned())
    };
    by_member(report, setting).map(|text| format!(", consistency: {text}")).unwrap_or_default()
}

/// The value on which the members agree, or else each value with its members. `None` if no member has one.
fn by_member(report: &Report<'_>, value: impl Fn(&Member<'_>) -> Option<String>) -> Option<String> {
    let mut nodes = BTreeMap::<String, Vec<&str>>::new();
    for member in &report.members {
        if let Some(value) = value(member) {
            nodes.entry(value).or_default().push(member.id);
        }
    }
    let clauses = nodes.iter().map(|(value, ids)| match nodes.len() {
        1 => value.clone(),
        _ => format!("{value} on {}", listed(ids, "and")),
    });
    (!nodes.is_empty()).then(|| clauses.collect::<Vec<_>>().join("; "))
}

/// Summarizes the cluster on one line.
pub(super) fn summary(report: &Report<'_>) -> String {
    let outage = report.outage();
    let clause = |state, what: &str| {
        let nodes = report.those(state);
        let verb = if nodes.len() == 1 { "is" } else { "are" };
        (!nodes.is_empty()).then(|| format!("{} {verb} {what}", listed(&nodes, "and")))
    };
    let down: Vec<_> = report.members.iter().filter(|it| it.state == State::Down).collect();
    let down = match (&outage, &down[..]) {
        (Some(_), [_, ..]) => Some(format!("Start {}", listed(&report.those(State::Down), "or"))),
        (None, [one]) => one
            .last_seen
            .last_seen_ms
            .map(|ms| format!("{} has been down for {}", one.id, span(ms))),
        _ => None,
    };
    let clauses = [
        down.or_else(|| clause(State::Down, "down")),
        clause(State::Rebuilding, "being rebuilt from the other replicas"),
        clause(State::Foreign, "rejected for having the data or configuration of another cluster"),
        clause(State::Disputed, "run by two processes"),
        clause(State::Isolated, "running, but unreachable for the other nodes"),
        // During an outage, this is usually its effect and not its cause.
        clause(State::NotReady, "not ready").filter(|_| outage.is_none()),
    ];
    let clauses: Vec<_> = clauses.into_iter().flatten().collect();
    let mut sentences = match outage {
        Some(outage) => {
            [outage].into_iter().chain(clauses.iter().map(|it| format!("{it}."))).collect()
        }
        None if clauses.is_empty() => vec![all_up(report)],
        None => {
            let hints = hints(report).map(|hints| format!(", {hints}")).unwrap_or_default();
            vec![format!("{}: reads and writes continue{hints}.", clauses.join("; "))]
        }
    };
    sentences.extend(report.change().map(str::to_owned));
    sentences.join(" ")
}

/// Summarizes a cluster in which every member is up.
fn all_up(report: &Report<'_>) -> String {
    let members = &report.members;
    if members.len() == 1 {
        return "The only node is up.".to_owned();
    }
    let ages = members.iter().map(|it| it.page.status.compared_ms);
    let oldest_ms = ages.collect::<Option<Vec<_>>>().and_then(|ages| ages.into_iter().max());
    let detail = if members.iter().any(|it| !report.unreachable_from(it).is_empty()) {
        ", but some cannot reach each other".to_owned()
    } else if let Some(hints) = hints(report) {
        format!("; {hints}")
    } else if report.change().is_some() {
        String::new()
    } else if members.iter().any(|it| it.page.status.differs > Some(0)) {
        "; some keys differ between replicas and are being repaired".to_owned()
    } else {
        let equal = oldest_ms.map(|ms| format!("; all replicas were equal {} ago", span(ms)));
        equal.unwrap_or_default()
    };
    format!("All {} nodes are up{detail}.", members.len())
}

/// A clause about the hints and pending writes on all members, if they hold any.
fn hints(report: &Report<'_>) -> Option<String> {
    let statuses = || report.members.iter().map(|it| &it.page.status);
    let hints = match statuses().map(|it| it.hints).sum::<u64>() {
        0 => None,
        1 => Some("1 hint is waiting for delivery".to_owned()),
        count => Some(format!("{count} hints are waiting for delivery")),
    };
    let pending = match statuses().map(|it| it.pending_writes).sum::<u64>() {
        0 => None,
        1 => Some("1 pending write is waiting for a majority".to_owned()),
        count => Some(format!("{count} pending writes are waiting for a majority")),
    };
    hints.into_iter().chain(pending).reduce(|hints, pending| format!("{hints}, and {pending}"))
}

/// Formats one row per member, with `-` for unknown values. `lag` is the number of hints that other nodes hold for the
/// node. `differs` is the total number of keys that differed in its last comparison with each peer.
fn table(report: &Report<'_>) -> String {
    let rows = report.members.iter().map(|Member { id, page, state, .. }| {
        let state = match state {
            State::Ready => "ready",
            State::Up => "up",
            State::Isolated => "isolated",
            State::Disputed => "disputed",
            State::Rebuilding | State::Foreign | State::NotReady => "not ready",
            State::Down => "down",
        };
        let status = page.responds().then_some(&page.status);
        let cells = [
            Some((*id).to_owned()),
            Some(page.status.addr.clone()).filter(|addr| !addr.is_empty()),
            Some(state.to_owned()),
            status.map(|it| it.keys.to_string()),
            status.map(|it| size(it.bytes)),
            status.map(|it| it.hints.to_string()),
            page.lag.map(|lag| lag.to_string()),
            page.status.differs.map(|count| count.to_string()),
        ];
        cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
    });
    let rows: Vec<_> = [COLUMNS.map(str::to_owned)].into_iter().chain(rows).collect();
    let width =
        |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; COLUMNS.len()] = std::array::from_fn(width);
    let line = |row: &[String; COLUMNS.len()]| {
        let cells =
            row.iter().zip(widths).enumerate().map(|(column, (cell, width))| match column {
                0..=2 => format!("{cell:<width$}"),
                _ => format!("{cell:>width$}"),
            });
        format!("{}\n", cells.collect::<Vec<_>>().join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

/// Lists what needs attention: missing authentication, and why any node is down, not ready or behind.
fn notes(report: &Report<'_>) -> Vec<String> {
    let mut notes = Vec::new();
    if report.members.iter().any(|it| it.page.status.open_to_clients) {
        notes.push(OPEN_TO_CLIENTS.to_owned());
    }
    notes.extend(auth_differences(report));
    notes.extend(plain_default(report));
    notes.extend(report.unfinished_upgrade().map(|(level, newest)| {
        format!(
            "the upgrade is not finished: the cluster has level {level}, and all nodes support level {newest}; \
             run `quorate upgrade finish` once you no longer need to roll back"
        )
    }));
    if let Some(MemberChange { joining, leaving, lost }) = &report.best.change {
        for (ids, what) in [(joining, "joining"), (leaving, "leaving"), (lost, "declared lost")] {
            notes.extend(ids.iter().map(|id| format!("{id} is {what}")));
        }
    }
    let epoch = report.best.epoch;
    for member in &report.members {
        notes.extend(condition(member, epoch));
        let unreachable = report.unreachable_from(member);
        if let Some(first) = unreachable.first() {
            let id = member.id;
            let peer = &member.page.status.peers[*first];
            let why = peer.last_error.as_deref().or(peer.reason.as_deref()).unwrap_or("unknown");
            notes.push(format!("{id} cannot reach {}: {why}", listed(&unreachable, "or")));
        }
        notes.extend(missing_data(member));
        match member.page.status.pending_writes {
            0 => {}
            1 => notes.push(format!("{} holds 1 pending write", member.id)),
            count => notes.push(format!("{} holds {count} pending writes", member.id)),
        }
    }
    for (id, page) in &report.outsiders {
        notes.push(match page.status.reason.as_deref().filter(|_| page.status.epoch == epoch) {
            Some(reason) => reason.to_owned(),
            None => format!("{id} is not a member, and has not learned of epoch {epoch} yet"),
        });
    }
    notes
}

/// Notes that default requests are configured to be plain. Names the members, unless all that have responded agree.
fn plain_default(report: &Report<'_>) -> Option<String> {
    let members = report.members.iter().filter(|it| it.page.responds());
    let (plain, others): (Vec<_>, Vec<_>) = members.partition(|it| it.page.status.plain_by_default);
    let ids: Vec<_> = plain.iter().map(|it| it.id).collect();
    let at = if others.is_empty() { String::new() } else { format!(" at {}", listed(&ids, "and")) };
    (!ids.is_empty()).then(|| {
        format!("requests are plain by default{at}, and so not linearizable (see consistency in nodes.json)")
    })
}

/// Explains why a member is down, does not respond to this command, or is not ready.
fn condition(Member { id, page, state, last_seen, .. }: &Member<'_>, epoch: u64) -> Option<String> {
    if *state == State::Down {
        let ago = last_seen.last_seen_ms.map(span);
        let ago = ago.map(|ago| format!("; last seen {ago} ago")).unwrap_or_default();
        let error = last_seen.last_error.as_deref().unwrap_or("it does not respond");
        Some(format!("{id} is down: {error}{ago}"))
    } else if !page.responds() && has_local_admin_addr(last_seen) {
        Some(format!("{id} accepts operator requests only from its own machine (see admin_addr)"))
    } else if !page.responds() {
        let error = &page.error;
        Some(format!(
            "{id} is up according to its peers, but the request from here failed: {error}"
        ))
    } else if *state == State::Foreign {
        Some(format!(
            "{id} belongs to another cluster; check its nodes.json, and start it with an empty data directory or a backup of this cluster"
        ))
    } else if page.status.epoch < epoch {
        // Its own reason may be about a layout that no longer applies.
        Some(format!("{id} has not learned of epoch {epoch} yet"))
    } else if *state == State::Disputed && page.status.reason.is_none() {
        Some(format!("two processes run as {id}; stop the wrong one"))
    } else {
        page.status.reason.as_deref().map(|reason| format!("{id} is not ready: {reason}"))
    }
}

/// Describes the writes that a member has missed, and the keys in which it differs from its peers.
fn missing_data(Member { id, page, .. }: &Member<'_>) -> Vec<String> {
    let hints = page.held_by.iter().map(|(holder, held)| {
        let error = held.last_error.as_deref().map(|error| format!(", {error}"));
        format!(
            "{id} is missing {} that {holder} holds as hints ({}{})",
            counted(held.count, "write"),
            held.state,
            error.unwrap_or_default()
        )
    });
    // The count is a sum over peers, so it can exceed the number of keys.
    let differs = page.status.differs.filter(|count| *count > 0).map(|count| {
        format!(
            "{id} found {} when it last compared its keys with its peers; repair runs in the background",
            counted(count, "difference")
        )
    });
    hints.chain(differs).collect()
}

/// Returns a warning for each kind of caller that only some nodes authenticate. Nodes whose settings are unknown are
/// ignored.
fn auth_differences(report: &Report<'_>) -> Vec<String> {
    type Requirement = fn(&AuthStatus) -> Option<bool>;
    let kinds: [(_, _, Requirement); 2] = [
        ("clients", "client_auth", |it| it.clients),
        ("operators", "operator_tokens", |it| it.operators),
    ];
    let warnings = kinds.into_iter().filter_map(|(callers, setting, requirement)| {
        let [closed, open] = [true, false].map(|is_required| {
            let members = report.members.iter().map(|it| (it.id, it.page));
            let nodes = members.chain(report.outsiders.iter().copied());
            let such = nodes.filter(|(_, page)| page.status.required_auth.as_ref().and_then(requirement) == Some(is_required));
            such.map(|(id, _)| id).collect::<Vec<_>>().join(", ")
        });
        (!closed.is_empty() && !open.is_empty()).then(|| {
            format!(
                "warning: {callers} need a token at {closed}, but none at {open}; set {setting} on all nodes"
            )
        })
    });
    warnings.collect()
}

/// Formats `1 key` or `2 keys`.
fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Formats `n1`, `n1 and n2` or `n1, n2 and n3`.
pub(crate) fn listed(ids: &[&str], conjunction: &str) -> String {
    match ids {
        [others @ .., last] if !others.is_empty() => {
            format!("{} {conjunction} {last}", others.join(", "))
        }
        _ => ids.concat(),
    }
}
