//! Checks that one order of all requests explains the logs, the reads, the order of each connection and real time.

use std::collections::BTreeSet;

use super::check::{Call, Request};

/// Each read must have returned the beginning of its `logs`.
pub(super) fn check(requests: &[Request], logs: &[Vec<usize>]) -> Result<(), String> {
    let mut predecessors = predecessors(requests, logs);
    while let Some(first) =
        predecessors.iter().position(|it| it.as_ref().is_some_and(BTreeSet::is_empty))
    {
        predecessors[first] = None;
        predecessors.iter_mut().flatten().for_each(|it| _ = it.remove(&first));
    }
    // Each request that is left has a predecessor that is left, so following them ends in a cycle.
    let Some(mut id) = predecessors.iter().position(Option::is_some) else { return Ok(()) };
    let mut path = Vec::new();
    while !path.contains(&id) {
        path.push(id);
        id = *predecessors[id].iter().flatten().next().expect("it has a predecessor");
    }
    let cycle = path.iter().skip_while(|it| **it != id).map(|it| requests[*it].to_string());
    Err(format!("each of these must follow the next one: {}", Vec::from_iter(cycle).join(", ")))
}

/// For each request, those that have taken effect before it.
fn predecessors(requests: &[Request], logs: &[Vec<usize>]) -> Vec<Option<BTreeSet<usize>>> {
    let before = |later| requests.iter().filter(move |it| it.must_precede(later)).map(|it| it.id);
    let mut predecessors =
        Vec::from_iter(requests.iter().map(|it| BTreeSet::from_iter(before(it))));
    for [earlier, later] in logs.iter().flat_map(|log| log.array_windows()) {
        predecessors[*later].insert(*earlier);
    }
    for read in requests {
        let (Call::ReadLogs(used), Some(found)) = (&read.call, read.values()) else { continue };
        for (log, seen) in used.iter().zip(found) {
            predecessors[read.id].extend(seen.last());
            if let Some(missed) = logs[*log].get(seen.len()) {
                predecessors[*missed].insert(read.id);
            }
        }
    }
    predecessors.into_iter().map(Some).collect()
}
