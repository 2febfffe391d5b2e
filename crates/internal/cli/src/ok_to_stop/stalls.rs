//! Finds the members whose disk hangs. They are ready and respond to pings, but acknowledge no write.

use std::{collections::BTreeMap, time::Duration};

use super::survey::Survey;

/// A member is stalled if it stays a suspect for this long. Peers report the length of its log twice a second.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(3);

/// The members that have had requests waiting in every survey so far, and whose logs have not grown.
#[derive(Debug)]
pub(super) struct Stalls {
    /// The length of each member's log in the first survey.
    first_lengths: BTreeMap<String, u64>,
    suspects: Vec<String>,
}

impl Stalls {
    pub(super) fn new(first: &Survey) -> Self {
        let lengths = first.members.keys().map(|id| (id.clone(), log_length(first, id)));
        let suspects = first.members.keys().filter(|id| has_requests(first, id));
        Self { first_lengths: lengths.collect(), suspects: suspects.cloned().collect() }
    }

    /// Whether a further survey is needed.
    pub(super) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    pub(super) fn observe(&mut self, survey: &Survey) {
        let mut suspects = std::mem::take(&mut self.suspects);
        suspects.retain(|id| has_requests(survey, id) && !self.has_grown(survey, id));
        self.suspects = suspects;
    }

    /// Marks the remaining suspects as not ready, unless no log has grown: their requests are then probably reads.
    pub(super) fn mark(&self, last: &mut Survey) {
        if !self.first_lengths.keys().any(|id| self.has_grown(last, id)) {
            return;
        }
        let stalled = last.members.iter_mut().filter(|(id, _)| self.suspects.contains(id));
        for (_, member) in stalled.filter(|(_, it)| it.readiness.is_ok()) {
            member.readiness = Err(format!(
                "has stored nothing for {STALLED_AFTER:?} although requests wait for it; its disk may hang"
            ));
        }
    }

    fn has_grown(&self, survey: &Survey, id: &str) -> bool {
        self.first_lengths.get(id).is_some_and(|first| *first != log_length(survey, id))
    }
}

/// The greatest number of durable log frames that a member has reported to a peer.
fn log_length(survey: &Survey, id: &str) -> u64 {
    survey.views_of(id).map(|view| view.progress).max().unwrap_or_default()
}

fn has_requests(survey: &Survey, id: &str) -> bool {
    survey.views_of(id).any(|view| view.in_flight > 0)
}
