//! Rewrites a value whose stored replies contain data, such as that of a `GETSET`, once no operation needs them.
//!
//! Clients never see stored replies. But if the key is not written again, they would stay on disk and in node backups.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_record::{Key, Version};

use super::Coordinator;
use crate::context::{Context, routing::Timer};

/// Further keys keep their replies until their next write.
const MAX_KEYS: usize = 16_384;
const INTERVAL: Duration = Duration::from_millis(250);
/// The number of keys that are rewritten per interval.
const BATCH_KEYS: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Erasures {
    /// The version of each key's last round, and when its results are old enough to be dropped.
    due: BTreeMap<Key, (Version, Instant)>,
    has_timer: bool,
}

impl Erasures {
    /// Notes the record that a round has stored.
    pub(super) fn note_round(
        &mut self,
        key: &Key,
        version: Version,
        has_data: bool,
        cx: &mut Context<'_>,
    ) {
        self.due.remove(key);
        if has_data && self.due.len() < MAX_KEYS {
            let ahead_ms = version.timestamp.wall_ms().saturating_sub(cx.clock().agreed_ms(cx.now));
            let delay = cx.recent_rounds.retention() + Duration::from_millis(ahead_ms) + INTERVAL;
            self.due.insert(key.detached(), (version, cx.now.instant + delay));
            self.set_timer(cx);
        }
    }

    fn set_timer(&mut self, cx: &mut Context<'_>) {
        if !self.has_timer && !self.due.is_empty() {
            self.has_timer = true;
            cx.set_timer(cx.now.instant + INTERVAL, Timer::StoredReplies);
        }
    }
}

impl Coordinator {
    pub(crate) fn erase_stored_replies(&mut self, cx: &mut Context<'_>) {
        let now = cx.now.instant;
        let due = self.erasures.due.iter().filter(|(_, (_, at))| *at <= now);
        let due = due.filter(|(key, _)| !self.is_contended(key, cx)).take(BATCH_KEYS);
        let due: Vec<_> = due.map(|(key, (version, _))| (key.clone(), *version)).collect();
        for (key, version) in due {
            self.erasures.due.remove(&key);
            self.settle_key(key, version, Vec::new(), cx);
        }
        self.erasures.has_timer = false;
        self.erasures.set_timer(cx);
    }
}
