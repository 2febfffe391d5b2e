//! `KEYS` in scripts (`docs/design/redis.md`).
//!
//! A run that meets a new prefix is aborted. The caller lists the keys with that prefix, and submits the operation again. The next run
//! then uses each listed key like any other that a script finds.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::MultiOperation;
use crate::{
    Completion, Reply,
    error::{self, CommandError},
    pubsub::Deferred,
};

/// The number of keys that all prefixes of one operation may have.
const MAX_KEYS: usize = 1_024;
/// The number of prefixes of one operation.
const MAX_PREFIXES: usize = 64;

/// The names of the keys that had a prefix when it was listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Listing {
    pub(super) prefix: Bytes,
    pub(super) names: Vec<Bytes>,
}

impl MultiOperation {
    /// The error if the limits on listings are exceeded.
    pub const LISTS_TOO_MUCH: Reply = error::of_store(
        "ERR KEYS in a script can examine at most 1024 keys, with 64 prefixes; nothing was written",
    );

    /// The number of keys that further listings may have.
    #[must_use]
    pub fn room_for_listed_keys(&self) -> usize {
        MAX_KEYS.saturating_sub(self.listings.iter().map(|it| it.names.len()).sum())
    }

    /// Makes the `unlisted` prefixes of a run cover another one. If they become too many, their common prefix replaces them.
    pub(super) fn request_listing(
        &self,
        mut prefix: &[u8],
        unlisted: &mut BTreeSet<Bytes>,
    ) -> Result<(), CommandError> {
        if unlisted.iter().any(|it| prefix.starts_with(it)) {
            return Ok(());
        }
        if self.listings.len() + unlisted.len() >= MAX_PREFIXES {
            for other in unlisted.iter() {
                prefix = &prefix[..prefix.iter().zip(other).take_while(|(a, b)| a == b).count()];
            }
            if prefix.is_empty() || unlisted.is_empty() {
                return Err(CommandError::SizeLimit(Self::LISTS_TOO_MUCH));
            }
            unlisted.clear();
        }
        unlisted.insert(Bytes::copy_from_slice(prefix));
        Ok(())
    }

    /// Adds the keys of the client's database that have a prefix.
    pub fn add_listing(&mut self, prefix: Bytes, names: Vec<Bytes>) {
        self.listings.push(Listing { prefix, names });
    }

    /// Whether it has a listing. Those are not sent to other nodes.
    #[must_use]
    pub const fn has_listings(&self) -> bool {
        !self.listings.is_empty()
    }
}

impl Completion {
    /// The prefixes that must be [listed](MultiOperation::add_listing) before the transaction runs again.
    #[must_use]
    pub fn unlisted_prefixes(&self) -> Option<&[Bytes]> {
        let Self::Aborted(Reply::Deferred(work)) = self else { return None };
        if let Deferred::Listings(prefixes) = &**work { Some(prefixes) } else { None }
    }
}
