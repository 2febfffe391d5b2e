//! Finds the earlier attempts of a write in the versions that the current record has [replaced](ReplicaRecord::over).
//!
//! The rounds of a node do not need this, because their records list the results of operations.

use super::{Goal, ReplicaRecord, Swap};

/// The effect of a write's earlier attempts.
pub(super) enum EarlierAttempts<V> {
    NoEffect,
    /// One has taken effect with this client-visible version, although it may have been overwritten since.
    TookEffect {
        name: V,
    },
    Unknown {
        is_contended: bool,
    },
}

impl<I, V: Clone + Ord, P> Swap<I, V, P> {
    pub(super) fn earlier_attempts(
        &self,
        current: Option<&ReplicaRecord<V, P>>,
    ) -> EarlierAttempts<V> {
        if self.goal == Goal::Round {
            return EarlierAttempts::NoEffect; // the evaluation decides
        }
        let at = current.map(|it| &it.version);
        let name = current.and_then(|it| it.name.as_ref());
        let over = current.map(|it| &it.over[..]).unwrap_or_default();
        let attempt =
            |it: &V| self.perhaps.iter().chain(&self.refused).find(|(version, _)| version == it);
        let own = at.into_iter().chain(name).chain(over).find_map(attempt).cloned();
        if let Some((_, name)) = own {
            return EarlierAttempts::TookEffect { name };
        }
        let Some(first) = self.perhaps.iter().map(|(version, _)| version).min() else {
            return EarlierAttempts::NoEffect;
        };
        // The record's history must reach back to before the first attempt.
        if at > Some(first) && over.iter().all(|version| version >= first) {
            EarlierAttempts::Unknown { is_contended: true }
        } else if Some(first) < self.floor.as_ref() && at < Some(first) {
            EarlierAttempts::Unknown { is_contended: false }
        } else {
            EarlierAttempts::NoEffect
        }
    }
}
