use std::{
    collections::HashMap,
    mem::{Discriminant, discriminant},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use quorate_record::NodeId;
use tokio::time::Instant;

use crate::{AcceptError, HandshakeError};

/// The minimum interval between log lines for the same peer and kind of error.
const QUIET_FOR: Duration = Duration::from_secs(60);

/// Rate-limits the logging of rejected handshakes.
///
/// Errors are grouped by kind, not by message, because a message contains text that the caller
/// controls. For the same reason, all callers that are not known peers share one entry. The table
/// therefore has at most one entry per peer and kind.
#[derive(Clone, Default)]
pub(crate) struct Refusals(Arc<Mutex<Known>>);

type Known = HashMap<(Option<NodeId>, Kind), Last>;

/// The variant of a handshake error, without its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Disagreed(Discriminant<HandshakeError>),
    NotProved(Discriminant<AcceptError>),
}

/// When an error was last logged, and how many times it has been suppressed since.
struct Last {
    at: Instant,
    left_out: u64,
}

impl From<&HandshakeError> for Kind {
    fn from(error: &HandshakeError) -> Self {
        Self::Disagreed(discriminant(error))
    }
}

impl From<&AcceptError> for Kind {
    fn from(error: &AcceptError) -> Self {
        Self::NotProved(discriminant(error))
    }
}

impl Refusals {
    /// Logs the rejection of a caller that claims to be `peer`, at most once a minute for each kind
    /// of error.
    pub(crate) fn log<E>(&self, peer: Option<NodeId>, error: &E)
    where
        E: std::error::Error,
        for<'a> Kind: From<&'a E>,
    {
        if let Some(left_out) = self.pass(peer, error.into(), Instant::now()) {
            let peer = peer.map_or_else(|| "unknown".to_owned(), |peer| peer.to_string());
            tracing::warn!(%peer, reason = %error, left_out, "refused a peer's stream");
        }
    }

    /// Decides whether to log this error now. If so, returns how many were suppressed since the
    /// last line.
    fn pass(&self, peer: Option<NodeId>, kind: Kind, now: Instant) -> Option<u64> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match known.get_mut(&(peer, kind)) {
            Some(last) if now < last.at + QUIET_FOR => {
                last.left_out += 1;
                None
            }
            Some(last) => {
                last.at = now;
                Some(std::mem::take(&mut last.left_out))
            }
            None => {
                known.insert((peer, kind), Last { at: now, left_out: 0 });
                Some(0)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn other_cluster(theirs: u64) -> Kind {
        let is = NodeId::new("n1").unwrap();
        let of = NodeId::new("n2").unwrap();
        Kind::from(&HandshakeError::OtherCluster { is, theirs, of, ours: 7 })
    }

    #[test]
    fn a_caller_that_is_no_peer_cannot_fill_the_log_by_sending_something_else_each_time() {
        let refusals = Refusals::default();
        let now = Instant::now();
        let lines = (0..1_000).filter_map(|i| refusals.pass(None, other_cluster(i), now)).count();
        assert_eq!(lines, 1);
        assert_eq!(refusals.pass(None, other_cluster(0), now + QUIET_FOR), Some(999));
        assert_eq!(refusals.0.lock().unwrap().len(), 1);
    }

    #[test]
    fn another_reason_and_another_peer_are_logged_at_once() {
        let refusals = Refusals::default();
        let now = Instant::now();
        let peer = NodeId::new("n1").ok();
        assert_eq!(refusals.pass(peer, other_cluster(8), now), Some(0));
        assert_eq!(refusals.pass(peer, Kind::from(&AcceptError::WrongProof), now), Some(0));
        assert_eq!(refusals.pass(None, other_cluster(8), now), Some(0));
        assert_eq!(refusals.pass(peer, other_cluster(9), now), None);
    }
}
