use std::collections::BTreeMap;

use quorate_record::{Key, NodeId, Version};

use super::violation::{Violation, ViolationKind};

/// Checks that a replica's version of a key does not decrease within an incarnation, whether records come from
/// clients, hints, repairs, anti-entropy or recovery.
///
/// Report only durable records; otherwise a crash that loses unacknowledged writes would look like a violation. Each
/// report takes `O(log m)` time for `m` pairs of replica and key.
#[derive(Clone, Debug, Default)]
pub struct Monotonic {
    held: BTreeMap<(NodeId, u64), BTreeMap<Key, Version>>,
}

impl Monotonic {
    /// Creates a checker without records.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Reports that `node` in this incarnation now has `version` of `key`.
    ///
    /// # Errors
    /// [`ViolationKind::WentBack`] if it had a greater version. Later reports are compared with the lesser one.
    pub fn holds(
        &mut self,
        node: NodeId,
        incarnation: u64,
        key: &Key,
        version: Version,
    ) -> Result<(), Violation> {
        let held = self.held.entry((node, incarnation)).or_default();
        match held.insert(key.clone(), version) {
            Some(before) if version < before => {
                let fault = ViolationKind::WentBack { node, incarnation, before, after: version };
                Err(Violation::new(key, [], fault))
            }
            _ => Ok(()),
        }
    }

    /// Reports that `node` purged its tombstone of `key`.
    pub fn dropped(&mut self, node: NodeId, incarnation: u64, key: &Key) {
        if let Some(held) = self.held.get_mut(&(node, incarnation)) {
            held.remove(key);
        }
    }
}
