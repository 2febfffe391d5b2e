//! Summarizes the cluster's health in one sentence, for the web page, `quorate status` and the log.

use std::{fmt::Write, time::Duration};

use quorate_client::internal::{MemberState, Sentence, Severity, Summary};
use quorate_record::NodeId;

/// The state of a node, as seen by this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeState {
    Up,
    /// The node is up, but does not count toward quorums until it has been rebuilt from its peers.
    Recovering,
    /// Peers have accepted different processes under this node's id, so it does not count toward quorums.
    Disputed,
    /// The node is unreachable. `silent_for` is the time since its last response, or `None` if it has never
    /// responded.
    Down {
        silent_for: Option<Duration>,
    },
}

impl NodeState {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Recovering => "recovering",
            Self::Disputed => "disputed",
            Self::Down { .. } => "down",
        }
    }
}

impl From<NodeState> for MemberState {
    fn from(state: NodeState) -> Self {
        match state {
            NodeState::Up => Self::Up,
            NodeState::Recovering => Self::Recovering,
            NodeState::Disputed => Self::Disputed,
            NodeState::Down { .. } => Self::Down,
        }
    }
}

/// The facts that the summary is derived from.
#[derive(Clone, Debug, Default)]
pub(crate) struct Condition {
    /// All nodes of the cluster, sorted by id.
    pub(crate) nodes: Vec<(NodeId, NodeState)>,
    /// The nodes whose disks hang or have failed.
    pub(crate) faulty_disks: Vec<NodeId>,
    /// The nodes that the current layout change adds.
    pub(crate) joining: Vec<NodeId>,
    /// The nodes that the current layout change removes.
    pub(crate) leaving: Vec<NodeId>,
    /// The fraction of the ring that has too few replicas for reads.
    pub(crate) unreadable: f64,
    /// The fraction of the ring that has too few replicas for writes.
    pub(crate) unwritable: f64,
    /// The number of hints that this node holds for other nodes.
    pub(crate) hints: u64,
    /// The number of keys that differed in the last replica comparison, and the age of that comparison.
    pub(crate) compared: Option<(u64, Duration)>,
}

impl Condition {
    pub(crate) fn summary(&self) -> Summary {
        let down = self.those(|state| matches!(state, NodeState::Down { .. }));
        let recovering = self.those(|state| matches!(state, NodeState::Recovering));
        let disputed = self.those(|state| matches!(state, NodeState::Disputed));
        let outage = (self.unwritable.max(self.unreadable) > 0.0).then(|| self.outage());
        let (mut level, mut health): (_, Sentence) = if let Some(outage) = &outage {
            (Severity::Failing, Self::with_remedy(outage, &down, &recovering, &disputed).into())
        } else if !disputed.is_empty() {
            (
                Severity::Degraded,
                format!("{} Reads and writes continue without it.", two_processes(&disputed))
                    .into(),
            )
        } else if !down.is_empty() {
            (Severity::Degraded, self.down(&down))
        } else if !recovering.is_empty() {
            let text = format!(
                "{} being rebuilt from the other replicas: reads and writes continue.",
                are(&recovering)
            );
            (Severity::Degraded, text.into())
        } else {
            (Severity::Ok, self.all_up().into())
        };
        if !self.faulty_disks.is_empty() {
            let note = format!(" {} not storing writes.", are(&self.faulty_disks));
            health = Sentence { text: health.text + &note, brief: health.brief + &note };
            level = level.max(Severity::Degraded);
        }
        Summary {
            level,
            text: health.text.clone(),
            health: Some(health),
            outage,
            ..Summary::default()
        }
    }

    fn those(&self, which: impl Fn(&NodeState) -> bool) -> Vec<NodeId> {
        self.nodes.iter().filter(|(_, state)| which(state)).map(|(id, _)| *id).collect()
    }

    fn outage(&self) -> String {
        let verb = match (self.unreadable > 0.0, self.unwritable > 0.0) {
            (true, true) => "read or written",
            (true, false) => "read",
            (false, _) => "written",
        };
        let share = (self.unwritable.max(self.unreadable) * 100.0).ceil();
        let keys = match share {
            100.0 => "no key".to_owned(),
            share => format!("keys on {share} % of the ring"),
        };
        let can = if share == 100.0 { "can" } else { "cannot" };
        format!("Too few replicas: {keys} {can} be {verb}.")
    }

    fn with_remedy(
        outage: &str,
        down: &[NodeId],
        recovering: &[NodeId],
        disputed: &[NodeId],
    ) -> String {
        let mut text = outage.to_owned();
        if !disputed.is_empty() {
            let _ = write!(text, " {}", two_processes(disputed));
        } else if !down.is_empty() {
            let _ = write!(text, " Start {}.", listed(down, "or"));
        } else if !recovering.is_empty() {
            let _ =
                write!(text, " {} still being rebuilt from the other replicas.", are(recovering));
        }
        text
    }

    fn down(&self, down: &[NodeId]) -> Sentence {
        let silence = self.nodes.iter().filter_map(|(_, state)| match state {
            NodeState::Down { silent_for } => *silent_for,
            _ => None,
        });
        let since = match (down, silence.min()) {
            ([_], Some(span)) => format!("{} has been down for {}", down[0], rounded(span)),
            _ => format!("{} down", are(down)),
        };
        let hints = match self.hints {
            0 => String::new(),
            1 => ", 1 hint is waiting for delivery".to_owned(),
            hints => format!(", {} hints are waiting for delivery", grouped(hints)),
        };
        let start = format!("{since}: reads and writes continue");
        Sentence { text: format!("{start}{hints}."), brief: format!("{start}.") }
    }

    fn all_up(&self) -> String {
        let nodes = match self.nodes.len() {
            1 => "The only node is up".to_owned(),
            count => format!("All {count} nodes are up"),
        };
        let changes = [(&self.joining, "joining"), (&self.leaving, "leaving")];
        let changes = changes.iter().filter(|(nodes, _)| !nodes.is_empty());
        let changes: Vec<_> = changes.map(|(ids, verb)| format!("{} {verb}", are(ids))).collect();
        if !changes.is_empty() {
            return format!("{}: reads and writes continue.", changes.join(", and "));
        }
        match self.compared {
            Some((0, ago)) if self.nodes.len() > 1 => {
                format!("{nodes}; all replicas were equal {} ago.", rounded(ago))
            }
            Some((1, _)) => {
                format!("{nodes}; 1 key differs between replicas and is being repaired.")
            }
            Some((keys, _)) if keys > 0 => {
                format!(
                    "{nodes}; {} keys differ between replicas and are being repaired.",
                    grouped(keys)
                )
            }
            _ => format!("{nodes}."),
        }
    }
}

fn two_processes(disputed: &[NodeId]) -> String {
    format!("Two processes run as {}: stop the wrong one.", listed(disputed, "and as"))
}

/// Formats nodes with the matching verb: `n2 is`, `n2 and n3 are`.
fn are(nodes: &[NodeId]) -> String {
    format!("{} {}", listed(nodes, "and"), if nodes.len() == 1 { "is" } else { "are" })
}

/// Formats a list of nodes, with `last` as the conjunction: `n2`, `n2 and n3`, `n2, n3 and 4 more`.
fn listed(nodes: &[NodeId], last: &str) -> String {
    match nodes {
        [] => "none".to_owned(),
        [one] => one.to_string(),
        [one, other] => format!("{one} {last} {other}"),
        [one, other, third] => format!("{one}, {other} {last} {third}"),
        [one, other, rest @ ..] => format!("{one}, {other} {last} {} more", rest.len()),
    }
}

/// Formats a duration in a single unit, rounded down: `45 s`, `3 min`, `5 h`, `2 days`.
pub(crate) fn rounded(span: Duration) -> String {
    match span.as_secs() {
        secs @ 0..60 => format!("{secs} s"),
        secs @ 60..7_200 => format!("{} min", secs / 60),
        secs @ 7_200..172_800 => format!("{} h", secs / 3_600),
        secs => format!("{} days", secs / 86_400),
    }
}

/// Formats a number with thousands separators: `1,204`.
fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOWN: NodeState = NodeState::Down { silent_for: Some(Duration::from_secs(130)) };

    fn condition(states: &[NodeState]) -> Condition {
        let id = |i: usize| NodeId::new(&format!("n{}", i + 1)).unwrap();
        let nodes = states.iter().enumerate().map(|(i, state)| (id(i), *state)).collect();
        Condition { nodes, ..Condition::default() }
    }

    fn says(condition: &Condition, level: Severity, text: &str) {
        let summary = condition.summary();
        assert_eq!((summary.level, &*summary.text), (level, text));
        assert!(!summary.health.unwrap().brief.contains("hint"));
    }

    #[test]
    fn a_sound_cluster_is_said_to_be_up_and_equal() {
        let mut sound = condition(&[NodeState::Up; 3]);
        says(&sound, Severity::Ok, "All 3 nodes are up.");
        sound.compared = Some((0, Duration::from_secs(4)));
        says(&sound, Severity::Ok, "All 3 nodes are up; all replicas were equal 4 s ago.");
        sound.compared = Some((1_204, Duration::ZERO));
        let differing =
            "All 3 nodes are up; 1,204 keys differ between replicas and are being repaired.";
        says(&sound, Severity::Ok, differing);
        says(&condition(&[NodeState::Up]), Severity::Ok, "The only node is up.");
    }

    #[test]
    fn a_node_that_is_down_or_being_filled_is_named() {
        let mut down = condition(&[NodeState::Up, DOWN, NodeState::Up]);
        down.hints = 1_204;
        let text = "n2 has been down for 2 min: reads and writes continue, 1,204 hints are waiting for delivery.";
        says(&down, Severity::Degraded, text);
        let filled = condition(&[NodeState::Up, NodeState::Up, NodeState::Recovering]);
        let text = "n3 is being rebuilt from the other replicas: reads and writes continue.";
        says(&filled, Severity::Degraded, text);
    }

    #[test]
    fn a_faulty_disk_is_named() {
        let mut faulty = condition(&[NodeState::Up; 3]);
        faulty.faulty_disks = vec![faulty.nodes[2].0];
        says(&faulty, Severity::Degraded, "All 3 nodes are up. n3 is not storing writes.");
    }

    #[test]
    fn joining_and_leaving_nodes_are_named() {
        let mut changing = condition(&[NodeState::Up; 4]);
        changing.joining = vec![changing.nodes[3].0];
        says(&changing, Severity::Ok, "n4 is joining: reads and writes continue.");
        changing.leaving = vec![changing.nodes[0].0];
        says(
            &changing,
            Severity::Ok,
            "n4 is joining, and n1 is leaving: reads and writes continue.",
        );
    }

    #[test]
    fn what_cannot_be_served_comes_first_with_what_helps() {
        let mut lacking = condition(&[NodeState::Up, DOWN, DOWN]);
        lacking.unwritable = 0.306;
        let text = "Too few replicas: keys on 31 % of the ring cannot be written. Start n2 or n3.";
        says(&lacking, Severity::Failing, text);
        lacking.unwritable = 1.0;
        lacking.unreadable = 1.0;
        let text = "Too few replicas: no key can be read or written. Start n2 or n3.";
        says(&lacking, Severity::Failing, text);
    }

    #[test]
    fn a_node_that_two_processes_run_is_named() {
        let mut disputed = condition(&[NodeState::Disputed, NodeState::Up, NodeState::Up]);
        let text =
            "Two processes run as n1: stop the wrong one. Reads and writes continue without it.";
        says(&disputed, Severity::Degraded, text);
        disputed.unreadable = 1.0;
        let text =
            "Too few replicas: no key can be read. Two processes run as n1: stop the wrong one.";
        says(&disputed, Severity::Failing, text);
    }
}
