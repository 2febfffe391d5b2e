//! The nodes that stop together, because they share a process.

use std::collections::{BTreeMap, BTreeSet};

use super::survey::Survey;
use crate::status::listed;

/// The host of each node that the survey knows.
pub(super) type Hosts<'a> = BTreeMap<&'a String, String>;

/// The nodes of each shared process. One node that responds is enough to learn of them.
fn reported(survey: &Survey) -> BTreeSet<&Vec<String>> {
    let statuses = survey.members.values().filter_map(|it| it.status.as_ref());
    statuses.map(|it| &it.process_nodes).filter(|it| !it.is_empty()).collect()
}

/// The nodes that `name` stands for. The service `quorate@n1` of `quorate init` runs either the node n1, or n1-1, n1-2 and so on.
pub(super) fn named(name: &String, survey: &Survey, hosts: &Hosts<'_>) -> Vec<String> {
    let number = |id: &str| id.strip_prefix(name.as_str())?.strip_prefix('-')?.parse::<u16>().ok();
    let numbered: Vec<_> = hosts.keys().copied().filter(|id| number(id).is_some()).collect();
    let shared: BTreeSet<_> = reported(survey).into_iter().flatten().collect();
    let is_node = hosts.contains_key(name) || shared.contains(name);
    // A removed node n1 beside a separate n1-2 must not pass unchecked.
    let is_service = numbered.iter().any(|id| number(id) == Some(1) || shared.contains(id));
    if is_service && !is_node {
        numbered.into_iter().cloned().collect()
    } else {
        vec![name.clone()]
    }
}

/// The known nodes that stop with `id`.
pub(super) fn neighbors(id: &String, survey: &Survey, hosts: &Hosts<'_>) -> Vec<String> {
    let processes = reported(survey);
    let is_unreported = |id: &String| {
        survey.members.get(id).is_some_and(|it| it.status.is_none() && it.readiness.is_ok())
    };
    // Their `admin_addr` may be unreachable from here. If other hosts have a shared process, assume that this one has too.
    let assumes_host = !processes.is_empty() && is_unreported(id);
    let is_neighbor = |other: &&String| {
        processes.iter().any(|it| it.contains(id) && it.contains(other))
            || (assumes_host && is_unreported(other) && hosts.get(other) == hosts.get(id))
    };
    hosts.keys().copied().filter(is_neighbor).cloned().collect()
}

/// A sentence for each shared process that has one of the nodes in `stopping`.
pub(super) fn describe(survey: &Survey, stopping: &[&str]) -> Vec<String> {
    let sentence = |nodes: &Vec<String>| {
        let ids: Vec<_> = nodes.iter().map(String::as_str).collect();
        let is_affected = ids.iter().any(|id| stopping.contains(id));
        is_affected.then(|| format!("{} share a process, and stop together", listed(&ids, "and")))
    };
    reported(survey).into_iter().filter_map(sentence).collect()
}
