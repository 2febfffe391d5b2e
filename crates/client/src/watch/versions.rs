//! The versions that a watch has delivered, which decide whether an event is news.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    ops::Bound,
};

use quorate_record::{Key, Version};

use super::{FeedChange, WatchEvent};
use crate::KeyPage;

/// The number of keys in each of the two generations of recent changes.
const GENERATION_KEYS: usize = 50_000;
/// How long an expired key stays in the table of existing keys. It allows for clock skew.
const EXPIRY_MARGIN_MS: u64 = 60_000;

/// The last delivered version of recently changed keys, and optionally of all existing keys.
pub(super) struct Versions {
    recent: BTreeMap<Key, Delivered>,
    /// The previous generation of `recent`, which is discarded when `recent` is full again.
    older: BTreeMap<Key, Delivered>,
    /// The keys that the application believes to exist, if the watch lists keys.
    existing: Option<BTreeMap<Key, Existing>>,
}

/// Orders the events of one version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// A listing lacked the key. If the version shows up again, the listing had only missed it.
    Vanished,
    Put,
    Deleted,
}

#[derive(Clone, Copy)]
struct Delivered {
    /// The order of a listed key is not known, so its version is used, which is never later.
    order: Version,
    kind: Kind,
    version: Version,
}

#[derive(Clone, Copy)]
struct Existing {
    last: Delivered,
    expires_ms: Option<u64>,
}

impl Versions {
    pub(super) fn new(tracks_existing: bool) -> Self {
        let existing = tracks_existing.then(BTreeMap::new);
        Self { recent: BTreeMap::new(), older: BTreeMap::new(), existing }
    }

    /// Returns the event for a change, unless the change is a duplicate or outdated.
    pub(super) fn changed(&mut self, change: FeedChange) -> Option<WatchEvent> {
        let FeedChange { key, version, order, is_deleted, expires_ms } = change;
        let kind = if is_deleted { Kind::Deleted } else { Kind::Put };
        let previous = self.delivered(&key);
        let last = Delivered { order, kind, version };
        // Merging changes a sibling set without changing its order or its newest value.
        let has_siblings = order.is_dot();
        let is_known = |it: Delivered| {
            if has_siblings { it.order > order } else { (it.order, it.kind) >= (order, kind) }
        };
        if previous.is_some_and(is_known) {
            return None;
        }
        // The key may share a large buffer, which the tables must not keep alive.
        let key = key.detached();
        match &mut self.existing {
            Some(existing) if is_deleted => _ = existing.remove(&key),
            Some(existing) => _ = existing.insert(key.clone(), Existing { last, expires_ms }),
            None => {}
        }
        self.remember(key.clone(), last);
        if !has_siblings && previous.is_some_and(|it| (it.version, it.kind) == (version, kind)) {
            return None;
        }
        Some(if is_deleted {
            WatchEvent::Deleted { key, version: Some(version) }
        } else {
            WatchEvent::Put { key, version, expires_ms }
        })
    }

    /// Returns the differences between the known keys and a complete page that starts after
    /// `after`. The page wins even if its versions are older: the cluster may have been restored.
    pub(super) fn listed(&mut self, after: Option<&Key>, page: &KeyPage) -> Vec<WatchEvent> {
        let existing = self.existing.get_or_insert_default();
        let listed: BTreeSet<&Key> = page.keys.iter().map(|(key, _)| key).collect();
        let vanished: Vec<(Key, Delivered)> = existing
            .range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
            .take_while(|(key, _)| page.next.as_ref().is_none_or(|last| *key <= last))
            .filter(|(key, _)| !listed.contains(key))
            .map(|(key, known)| (key.clone(), known.last))
            .collect();
        let mut events = Vec::new();
        for &(ref key, version) in &page.keys {
            if existing.get(key).is_none_or(|known| known.last.version != version) {
                let key = key.detached();
                let last = Delivered { order: version, kind: Kind::Put, version };
                existing.insert(key.clone(), Existing { last, expires_ms: None });
                events.push(WatchEvent::Put { key, version, expires_ms: None });
            }
        }
        for (key, _) in &vanished {
            existing.remove(key);
        }
        for (key, last) in vanished {
            self.remember(key.clone(), Delivered { kind: Kind::Vanished, ..last });
            events.push(WatchEvent::Deleted { key, version: None });
        }
        events
    }

    fn delivered(&self, key: &Key) -> Option<Delivered> {
        let existing = self.existing.as_ref().and_then(|existing| existing.get(key));
        let recent = || self.recent.get(key).or_else(|| self.older.get(key)).copied();
        existing.map(|known| known.last).or_else(recent)
    }

    fn remember(&mut self, key: Key, last: Delivered) {
        self.recent.insert(key, last);
        if self.recent.len() < GENERATION_KEYS {
            return;
        }
        self.older = mem::take(&mut self.recent);
        // Expiry sends no event, so expired keys would accumulate. The version of a write tells the
        // cluster's time, which the local clock may not.
        let cutoff_ms = last.order.timestamp.wall_ms().saturating_sub(EXPIRY_MARGIN_MS);
        if let Some(existing) = &mut self.existing {
            existing.retain(|_, known| known.expires_ms.is_none_or(|ms| ms >= cutoff_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_record::Timestamp;

    use super::*;

    fn key(name: &str) -> Key {
        Key::new(name.to_owned()).unwrap()
    }

    fn version(ms: u64) -> Version {
        let version: Version = "0000000000000001-n1.1".parse().unwrap();
        Version { timestamp: Timestamp::from_wall_ms(ms), ..version }
    }

    fn put(name: &str, ms: u64) -> FeedChange {
        let version = version(ms);
        FeedChange { key: key(name), version, order: version, is_deleted: false, expires_ms: None }
    }

    fn page(keys: &[(&str, u64)], next: Option<&str>) -> KeyPage {
        let keys = keys.iter().map(|&(name, ms)| (key(name), version(ms))).collect();
        KeyPage {
            keys,
            next: next.map(key),
            is_complete: true,
            unresolved_locks: 0,
            unreached: Vec::new(),
        }
    }

    /// Changes one generation's worth of other keys.
    fn fill(versions: &mut Versions, round: u64) {
        for i in 0..GENERATION_KEYS {
            versions
                .changed(FeedChange { is_deleted: true, ..put(&format!("{round}/{i}"), round) });
        }
    }

    #[test]
    #[ignore = "slow"]
    fn a_key_is_remembered_for_at_least_one_generation_and_at_most_two() {
        let mut versions = Versions::new(false);
        assert!(versions.changed(put("k", 2)).is_some());
        fill(&mut versions, 1);
        assert_eq!(versions.changed(put("k", 1)), None);
        fill(&mut versions, 2);
        assert!(versions.recent.len() + versions.older.len() <= 2 * GENERATION_KEYS);
        assert!(versions.changed(put("k", 1)).is_some());
    }

    #[test]
    fn a_value_that_is_stored_again_is_news_only_if_it_undoes_another_change() {
        for tracks_existing in [false, true] {
            let mut versions = Versions::new(tracks_existing);
            let again = |order| FeedChange { order: version(order), ..put("k", 1) };
            assert!(versions.changed(put("k", 1)).is_some());
            assert_eq!(versions.changed(again(3)), None);
            assert_eq!(versions.changed(put("k", 2)), None);
            assert!(versions.changed(put("k", 4)).is_some());
            let undone = WatchEvent::Put { key: key("k"), version: version(1), expires_ms: None };
            assert_eq!(versions.changed(again(5)), Some(undone));
            assert_eq!(versions.changed(put("k", 4)), None);
        }
    }

    #[test]
    fn a_sibling_set_with_the_latest_order_is_always_news() {
        let mut versions = Versions::new(true);
        let set = |ms| FeedChange { order: version(ms).to_dot(), ..put("k", 1) };
        assert!(versions.changed(FeedChange { is_deleted: true, ..set(3) }).is_some());
        assert!(versions.changed(set(3)).is_some() && versions.changed(set(3)).is_some());
        assert_eq!(versions.changed(set(2)), None);
    }

    #[test]
    #[ignore = "slow"]
    fn existing_keys_are_remembered_until_they_expire() {
        let mut versions = Versions::new(true);
        versions.changed(put("forever", 2));
        versions.changed(FeedChange { expires_ms: Some(10), ..put("expired", 2) });
        versions.changed(FeedChange { expires_ms: Some(500_000), ..put("later", 2) });
        fill(&mut versions, 100_000);
        fill(&mut versions, 100_001);
        assert_eq!(versions.changed(put("forever", 1)), None);
        let existing: Vec<_> = versions.existing.unwrap().into_keys().collect();
        assert_eq!(existing, [key("forever"), key("later")]);
    }

    #[test]
    fn a_page_is_compared_only_with_the_keys_in_its_range() {
        let mut versions = Versions::new(true);
        versions.listed(None, &page(&[("a", 1), ("b", 1), ("c", 5), ("d", 1)], None));
        let vanished = |name| WatchEvent::Deleted { key: key(name), version: None };
        assert_eq!(versions.listed(None, &page(&[("a", 1)], Some("b"))), [vanished("b")]);
        let restored = WatchEvent::Put { key: key("c"), version: version(3), expires_ms: None };
        let events = versions.listed(Some(&key("b")), &page(&[("c", 3)], None));
        assert_eq!(events, [restored, vanished("d")]);
        assert!(versions.changed(put("c", 4)).is_some());
    }

    #[test]
    fn a_vanished_key_returns_with_its_version_but_not_with_an_older_one() {
        let mut versions = Versions::new(true);
        versions.changed(put("k", 2));
        versions.listed(None, &page(&[], None));
        assert_eq!(versions.changed(put("k", 1)), None);
        assert!(versions.changed(put("k", 2)).is_some());
    }
}
