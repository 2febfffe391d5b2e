//! The acknowledged writes that the [audit](crate::actors::audit) requires replicas to hold.

use quorate_record::{Key, Version};

use super::World;

/// The greatest acknowledged versions of a key.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Acknowledged {
    /// The greatest version that a strict quorum acknowledged. Every strict read must return it or a newer one.
    pub(crate) strictly: Option<Version>,
    /// The greatest version that any quorum acknowledged, strict or not. It must not be lost.
    pub(crate) at_all: Option<Version>,
}

impl World {
    /// Requires replicas to keep this version of a key, or a newer one.
    pub(crate) fn require(&mut self, key: Key, version: Version, is_strict: bool) {
        let known = self.required.entry(key).or_default();
        known.at_all = known.at_all.max(Some(version));
        known.strictly = known.strictly.max(is_strict.then_some(version));
    }
}
