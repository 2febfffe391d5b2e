//! Reads the keys whose pages leave open whether they have a value.
//!
//! Of ordinary records, the greatest one decides. Sibling sets that differ have to be merged: each may have values that the
//! other lacks or has deleted.

use std::collections::BTreeMap;

use quorate_record::{Key, NodeId, Record};

use super::Page;
use crate::{PeerResponse, api::lists::KeyListEntry};

/// A key that a list reads from the owners that have listed it.
#[derive(Debug)]
pub(super) struct DisputedKey {
    pub(super) key: Key,
    pub(super) owners: Vec<NodeId>,
    merged: Option<Record>,
    /// The owners whose reads have failed.
    pub(super) failed: Vec<NodeId>,
}

/// The keys among `held` that have to be read.
pub(super) fn disputed<'a>(
    held: impl IntoIterator<Item = (&'a Key, BTreeMap<&'a NodeId, &'a KeyListEntry>)>,
) -> Vec<DisputedKey> {
    let disputed = held.into_iter().filter(|(_, by_node)| is_disputed(by_node));
    let key = |(key, by_node): (&Key, BTreeMap<&NodeId, _>)| {
        let owners = by_node.into_keys().copied().collect();
        DisputedKey { key: key.clone(), owners, merged: None, failed: Vec::new() }
    };
    disputed.map(key).collect()
}

fn is_disputed(by_node: &BTreeMap<&NodeId, &KeyListEntry>) -> bool {
    let Some(greatest) = by_node.values().max_by_key(|it| it.version) else { return false };
    // A value whose dot is the greatest version is not covered by any lesser set.
    let has_newest_dot =
        |it: &&KeyListEntry| it.version < greatest.version || it.name == Some(it.version);
    greatest.version.is_dot()
        && by_node.values().any(|it| it != greatest)
        && !by_node.values().all(has_newest_dot)
}

impl DisputedKey {
    pub(super) fn responded(&mut self, from: NodeId, response: Option<PeerResponse>) {
        match response {
            Some(PeerResponse::Found(found)) => {
                self.merged = self.merged.take().into_iter().chain(found).reduce(Record::merge);
            }
            _ => self.failed.push(from),
        }
    }

    /// Replaces the key's entries with that of the merged record. Returns whether any owner has responded.
    pub(super) fn correct(self, pages: &mut BTreeMap<NodeId, Page>) -> bool {
        if let Some(merged) = self.merged {
            super::replace_entry(pages, &KeyListEntry::of_record(self.key, &merged));
        }
        self.failed.len() < self.owners.len()
    }
}
