//! Replaces the entries of locked keys with their committed state. A transaction may have been acknowledged before its unlocks.

use std::time::Instant;

use quorate_record::Key;

use super::Lists;
use crate::{
    api::lists::KeyListEntry,
    context::{Context, waiters::Timer},
};

/// The keys whose committed state a list waits for.
#[derive(Debug)]
pub(crate) struct LockedKeys {
    pub(crate) list: u64,
    pub(crate) keys: Vec<Key>,
    pub(crate) deadline: Instant,
}

impl Lists {
    /// Lets a list whose pages have all arrived wait for its locked keys, if it has any.
    pub(super) fn read_locked_keys(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(list) = self.open.get_mut(&id) else { return };
        if !list.pages.values().flat_map(|page| &page.keys).any(|it| it.is_locked) {
            return;
        }
        let entries = list.held().1.into_values();
        let newest =
            entries.filter_map(|it| it.into_values().max_by_key(|it| (it.version, it.is_locked)));
        let keys: Vec<Key> = newest.filter(|it| it.is_locked).map(|it| it.key.clone()).collect();
        if !keys.is_empty() {
            list.unresolved_locks = keys.len();
            list.awaits_locked_keys = true;
            cx.set_timer(list.deadline, Timer::List(id));
            self.locked_reads.push(LockedKeys { list: id, keys, deadline: list.deadline });
        }
    }

    /// The keys for the next call of [`locked_keys_read`](Self::locked_keys_read).
    pub(crate) fn poll_locked_keys(&mut self) -> Option<LockedKeys> {
        self.locked_reads.pop()
    }

    /// Continues a list with the committed state of those locked keys that could be read.
    pub(crate) fn locked_keys_read(
        &mut self,
        id: u64,
        entries: Vec<KeyListEntry>,
        cx: &mut Context<'_>,
    ) {
        let Some(list) = self.open.get_mut(&id).filter(|it| it.awaits_locked_keys) else { return };
        cx.clear_timer(list.deadline, Timer::List(id));
        list.awaits_locked_keys = false;
        list.unresolved_locks -= entries.len();
        entries.into_iter().for_each(|entry| super::replace_entry(&mut list.pages, &entry));
        self.finish_if_complete(id, cx);
    }
}
