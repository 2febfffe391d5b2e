//! Finds the requests that an injection site has touched.

use quorate_node::{Input, PeerMessage, PeerRequest};
use quorate_record::Key;

use super::{Availability, Request};
use crate::{Site, describe::keys_of_request};

/// The sites that make a healthy node act like a faulty one, or treat a peer as one.
pub(super) const WATCHED: [Site; 10] = [
    Site::RefuseClient,
    Site::QueueClient,
    Site::RefusePeer,
    Site::LooksDown,
    Site::CallTimesOut,
    Site::NoPatience,
    Site::CoordinateLocally,
    Site::ForgetRounds,
    Site::StepIsLate,
    Site::HolderSuspected,
];

const DELAYS_STEPS: [Site; 5] = [
    Site::RefusePeer,
    Site::LooksDown,
    Site::CallTimesOut,
    Site::StepIsLate,
    Site::HolderSuspected,
];

/// What an input is about.
#[derive(Debug, PartialEq)]
pub(super) enum Subject {
    Keys(Vec<Key>),
    List,
    PublishedMessages,
    Unknown,
}

impl Availability {
    pub(super) fn subject_of(&self, input: &Input) -> Subject {
        let key = match input {
            Input::Command { request, .. } => match self.open.get(request) {
                Some(Request { key: Some(key), .. }) => key,
                Some(_) => return Subject::List,
                None => return Subject::Unknown,
            },
            Input::Reads { reads, .. } => {
                return Subject::Keys(reads.iter().map(|it| it.1.clone()).collect());
            }
            Input::Received { message: PeerMessage::Request { body, .. }, .. } => match body {
                PeerRequest::ListKeys { .. } => return Subject::List,
                PeerRequest::Relay(_) => return Subject::PublishedMessages,
                other => {
                    let keys: Vec<Key> = keys_of_request(other).into_iter().cloned().collect();
                    return if keys.is_empty() { Subject::Unknown } else { Subject::Keys(keys) };
                }
            },
            _ => return Subject::Unknown,
        };
        Subject::Keys(vec![key.clone()])
    }

    /// Notes the sites that have fired while a node handled an input. An input that gives the node a new epoch also resumes the
    /// peers' requests that have waited for it.
    pub(super) fn note_sites(
        &mut self,
        node: usize,
        subject: &Subject,
        has_new_epoch: bool,
        fired: &[Site],
        now_us: u64,
    ) {
        let activity = self.nodes.entry(node).or_default();
        let now = Some(now_us);
        for site in fired {
            match site {
                Site::RefuseClient | Site::QueueClient => activity.injected_overload_us = now,
                Site::NoPatience => activity.hasty_us = now,
                Site::CoordinateLocally => activity.competing_us = now,
                Site::ForgetRounds => activity.forgetful_us = now,
                Site::CallTimesOut => activity.failed_batch_us = now,
                Site::RefusePeer if has_new_epoch || *subject == Subject::PublishedMessages => {
                    activity.failed_batch_us = now;
                }
                _ => {}
            }
            for request in self.open.values_mut() {
                let is_subject = match subject {
                    Subject::Keys(keys) => Some(keys.iter().any(|it| request.is_for(it))),
                    Subject::List => Some(request.key.is_none()),
                    Subject::PublishedMessages | Subject::Unknown => None,
                };
                // A request that a site has queued can start during any input.
                let may_be_queued = activity.injected_overload_us >= Some(request.queue_start_us);
                let is_here = request.node == node && (may_be_queued || is_subject != Some(false));
                // It may wait for the steps of any node. Those are repeated, so it must survive a few such faults.
                request.delayed_steps +=
                    u32::from(request.meets_locks && DELAYS_STEPS.contains(site));
                request.has_injected_fault |= match site {
                    _ if request.delayed_steps > 3 => true,
                    // A write with a context begins with pings, which have no key.
                    Site::RefusePeer => has_new_epoch || is_subject.unwrap_or(request.has_context),
                    Site::LooksDown => is_here,
                    // Of the calls that a client waits for, only write-backs, pages of keys and those to an issuer have a timeout
                    // of their own.
                    Site::CallTimesOut => is_here && (!request.is_write || request.has_context),
                    _ => false,
                };
            }
        }
    }

    /// Notes the length of a node's admission queue after an input. A request that a site leaves there stays at least until the next
    /// input, and holds up later ones. It may be one of the node's own, which is not among the open requests.
    pub(super) fn note_queue(&mut self, node: usize, fired: &[Site], queued: usize, now_us: u64) {
        let activity = self.nodes.entry(node).or_default();
        if let Some(since_us) = activity.queue_held_since_us {
            activity.injected_overload_us = Some(now_us);
            for request in self.open.values_mut() {
                if request.node == node && request.start_us >= since_us {
                    request.held_until_us = now_us;
                }
            }
        }
        if queued == 0 {
            activity.queue_held_since_us = None;
        } else if fired.contains(&Site::QueueClient) {
            activity.queue_held_since_us.get_or_insert(now_us);
        }
    }

    /// Whether a site has made the node of a request give up on a peer since it began.
    pub(super) fn was_hasty(&self, request: &Request) -> bool {
        self.has_had(request.node, |it| it.hasty_us, request.start_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_injected_overload_lasts_until_the_queue_is_empty() {
        let mut seen = Availability::default();
        let mut overload_after = |fired: &[Site], queued, now_us| {
            seen.note_sites(0, &Subject::Unknown, false, fired, now_us);
            seen.note_queue(0, fired, queued, now_us);
            seen.nodes[&0].injected_overload_us
        };
        assert_eq!(overload_after(&[], 1, 10), None);
        assert_eq!(overload_after(&[Site::QueueClient], 1, 20), Some(20));
        assert_eq!(overload_after(&[], 0, 30), Some(30));
        assert_eq!(overload_after(&[], 1, 40), Some(30));
        assert_eq!(overload_after(&[], 1, 50), Some(30));
    }
}
