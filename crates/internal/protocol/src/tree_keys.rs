//! The internal keys of large collections (`docs/design/collections.md`). `docs/format.md` specifies them.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use quorate_record::Key;
use quorate_tree::{PageAddress, TreeId};

/// The prefix of all [`TreeKey`]s.
pub const TREE_PREFIX: &[u8] = b"\xffquorate/tree/";
const HOLD_INFIX: &str = "hold/";
/// The lifetime of a [`TreeKey::Hold`]. Tools share the hold of a tree, so none deletes it.
pub const HOLD_TTL: Duration = Duration::from_secs(60);

/// Whether a key is a [`TreeKey`] or a staging key. No tool copies, shows or undoes such a key like a client's.
#[must_use]
pub fn serves_trees(key: &Key) -> bool {
    [TREE_PREFIX, crate::staging::STAGING_PREFIX].iter().any(|it| key.as_bytes().starts_with(it))
}

/// A key that belongs to the trees of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TreeKey {
    /// It is created before the cluster's first flush, and enables surveys.
    Marker,
    /// The [`Home`] of a tree.
    Home(TreeId),
    /// A page.
    Page(PageAddress),
    /// While it has a value, no page of the tree is deleted. Tools write it with a TTL, before they read the root.
    Hold(TreeId),
}

impl TreeKey {
    /// The stored key.
    #[must_use]
    pub fn key(self) -> Key {
        let name = match self {
            Self::Marker => String::new(),
            Self::Home(tree) => tree.to_string(),
            Self::Page(address) => address.to_string(),
            Self::Hold(tree) => format!("{HOLD_INFIX}{tree}"),
        };
        Key::new([TREE_PREFIX, name.as_bytes()].concat()).expect("the name is short")
    }

    /// Inverts [`key`](Self::key).
    #[must_use]
    pub fn parse(key: &Key) -> Option<Self> {
        let name = str::from_utf8(key.as_bytes().strip_prefix(TREE_PREFIX)?).ok()?;
        match name.strip_prefix(HOLD_INFIX) {
            Some(tree) => tree.parse().ok().map(Self::Hold),
            None if name.is_empty() => Some(Self::Marker),
            None if name.contains('/') => name.parse().ok().map(Self::Page),
            None => name.parse().ok().map(Self::Home),
        }
    }
}

/// The record that tells a sweep where to look for the root of a tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Home {
    /// Changes whenever acknowledged records may have been lost. That can leave a home and its root from different times, so
    /// flushes and rounds rely only on a home of the current era.
    pub era: u32,
    /// The key of the root, or none once it is gone. There are several only if a recovery has undone a part of a rename.
    pub keys: Vec<Key>,
}

impl Home {
    /// What the absence of a home means. It has the era in which the tree began, which is the end of its id.
    #[must_use]
    pub const fn absent(tree: TreeId) -> Self {
        let [.., a, b, c, d] = tree.0.to_be_bytes();
        Self { era: u32::from_be_bytes([a, b, c, d]), keys: Vec::new() }
    }

    /// The home of a tree, given the value of its key. One that cannot be decoded counts as one of another era.
    #[must_use]
    pub fn of(tree: TreeId, value: Option<&[u8]>) -> Self {
        let absent = Self::absent(tree);
        let Some(value) = value else { return absent };
        Self::decode(value).unwrap_or(Self { era: !absent.era, ..absent })
    }

    /// The stored value.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_u32_le(self.era);
        for key in self.keys.iter().map(Key::as_bytes) {
            out.put_u16_le(u16::try_from(key.len()).expect("a key is short"));
            out.extend(key);
        }
        out.into()
    }

    fn decode(mut input: &[u8]) -> Option<Self> {
        let era = input.try_get_u32_le().ok()?;
        let mut keys = Vec::new();
        while !input.is_empty() {
            let len = usize::from(input.try_get_u16_le().ok()?);
            keys.push(Key::new(input.split_off(..len)?.to_vec()).ok()?);
        }
        Some(Self { era, keys })
    }
}

#[cfg(test)]
mod tests {
    use quorate_tree::{FlushId, PageId};

    use super::*;

    #[test]
    fn each_key_has_one_meaning_and_a_home_sorts_before_its_pages() {
        let tree = TreeId(0xab);
        let id = PageId { flush: FlushId(1), number: 17 };
        let page = TreeKey::Page(PageAddress { tree, id });
        let all = [TreeKey::Marker, TreeKey::Home(tree), page, TreeKey::Hold(tree)];
        assert_eq!(all.map(|it| TreeKey::parse(&it.key())), all.map(Some));
        assert!(all.map(TreeKey::key).is_sorted());
        assert!(page.key().as_bytes().ends_with(b"/tree/000000000000000000000000000000ab/1/11"));
    }

    #[test]
    fn only_a_missing_home_gets_the_era_of_its_tree() {
        let tree = TreeId(0xab_0000_0007);
        let home = Home { era: 9, keys: ["a", "bc"].map(|it| Key::new(it).unwrap()).into() };
        assert_eq!(Home::of(tree, Some(&home.encode())), home);
        assert_eq!(Home::of(tree, None), Home { era: 7, keys: Vec::new() });
        assert_ne!(Home::of(tree, Some(&home.encode()[..5])).era, 7);
    }
}
