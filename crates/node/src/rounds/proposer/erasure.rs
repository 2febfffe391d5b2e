//! Rewrites a record whose stored replies contain data, such as that of a `GETSET`, once no operation needs them.
//!
//! Clients never see stored replies. But if the key is not written again, they would stay on disk and in node backups.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_record::{Key, Record, Timestamp};

use super::{
    Proposer,
    record::{max_result_age, usual_result_age},
};
use crate::{
    PeerRequest, PeerResponse,
    context::{
        Context,
        ids::IdMap,
        waiters::{RoundsCall, RoundsTimer},
    },
    request::stored_results::{has_data, results_of},
    rounds::forwarder::Preference,
};

/// Further keys keep their replies until their next write.
const MAX_KEYS: usize = 16_384;
const INTERVAL: Duration = Duration::from_millis(250);
/// The number of keys that are rewritten per interval.
pub(crate) const ERASURES_PER_TIMER: usize = 256;
/// A tombstone is usually purged within this time. Rewriting it makes watches report the delete again.
const TOMBSTONE_DELAY: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Erasures {
    /// When the results of each key are old enough to be dropped.
    due: BTreeMap<Key, Instant>,
    /// The keys whose records are being read.
    reading: IdMap<Key>,
    has_timer: bool,
}

impl Erasures {
    /// Notes the record that a round has stored.
    pub(super) fn note_round(
        &mut self,
        key: &Key,
        record: &Record,
        has_data: bool,
        cx: &mut Context<'_>,
    ) {
        self.due.remove(key);
        if has_data && self.due.len() < MAX_KEYS {
            let ahead_ms =
                record.version.timestamp.wall_ms().saturating_sub(cx.clock().agreed_ms(cx.now));
            let margin = if record.is_tombstone() { TOMBSTONE_DELAY } else { INTERVAL };
            let delay = usual_result_age(cx) + Duration::from_millis(ahead_ms) + margin;
            self.due.insert(key.detached(), cx.now.instant + delay);
            self.set_timer(cx);
        }
    }

    fn set_timer(&mut self, cx: &mut Context<'_>) {
        if !self.has_timer && !self.due.is_empty() {
            self.has_timer = true;
            cx.set_timer(cx.now.instant + INTERVAL, RoundsTimer::StoredReplies);
        }
    }
}

impl Proposer {
    /// The keys whose stored replies are old enough to be dropped.
    pub(crate) fn due_erasures(&self, cx: &Context<'_>) -> impl Iterator<Item = &Key> {
        let now = cx.now.instant;
        let delay = max_result_age(cx) - usual_result_age(cx);
        self.erasures.due.iter().filter(move |(_, at)| **at + delay <= now).map(|(key, _)| key)
    }

    /// Reads the records of keys that are due, because another node may have replaced them.
    pub(crate) fn erase_stored_replies(
        &mut self,
        keys: Vec<Key>,
        preference: &Preference,
        cx: &mut Context<'_>,
    ) {
        for key in keys {
            let id = cx.fresh_id();
            let owner = preference.preferred(&key, cx);
            self.erasures.due.remove(&key);
            self.erasures.reading.insert(id, key.clone());
            let read = PeerRequest::Get { key, from_hints: false, known: None };
            cx.call_within(cx.requests.timeout, owner, read, RoundsCall::Erasure { id });
        }
        self.erasures.has_timer = false;
        self.erasures.set_timer(cx);
    }

    pub(crate) fn erasable_record_read(
        &mut self,
        id: u64,
        response: Option<PeerResponse>,
        cx: &mut Context<'_>,
    ) {
        if let Some(key) = self.erasures.reading.remove(&id)
            && let Some(PeerResponse::Found(Some(record))) = response
            && has_data(&results_of(Some(&record), Timestamp::ZERO))
        {
            self.settle_key(key, record.version, Vec::new(), cx);
        }
    }
}
