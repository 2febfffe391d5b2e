//! Reads the store for followers, which archive every change.

use std::sync::{MutexGuard, PoisonError};

use quorate_node::{
    LogPage, LogStart, Refusal, StoreResult,
    internal::{LogHold, OpenWork, put_history_record},
};
use quorate_record::{Record, Timestamp, decode_record, decode_record_view, encode_record};
use quorate_storage::ReadError;

use crate::{
    DataDir,
    changes::{MAX_READ_BYTES, read_page},
    log_holds::LogHolds,
};

impl DataDir {
    /// Executes [`StoreOp::ReadHistory`](quorate_node::StoreOp::ReadHistory).
    pub(crate) fn read_history(
        &self,
        start: LogStart,
        since: Timestamp,
        hold: LogHold,
    ) -> StoreResult {
        let read_seq = match start {
            LogStart::End => self.store().last_seq(),
            LogStart::After(cursor) => cursor.seq,
            LogStart::Since => 0,
        };
        self.change_holds(|holds| holds.renew(hold, read_seq));
        let mut records = Vec::new();
        let page = read_page(self.store(), start, since, |after| {
            let each = |encoded: &[u8]| _ = append_to_page(encoded, since, &mut records);
            self.store().encoded_changes(after, MAX_READ_BYTES, each)
        });
        if let Some(page) = page.as_ref().ok().filter(|page| page.is_end) {
            self.change_holds(|holds| holds.note_end(hold.follower, page.next.seq));
        }
        let with_records = |page: LogPage| {
            let has_advanced = start != LogStart::After(page.next);
            (page, if has_advanced { records.into() } else { Default::default() })
        };
        StoreResult::History(page.map(with_records).map_err(refusal))
    }

    /// Executes [`StoreOp::ListOpenWork`](quorate_node::StoreOp::ListOpenWork).
    pub(crate) fn list_open_work(&self) -> StoreResult {
        let work = self
            .locks()
            .map(|locks| OpenWork { locks, oldest_hints: self.hints().oldest_versions() });
        StoreResult::OpenWork(work.map_err(refusal))
    }

    fn locks(&self) -> Result<Vec<(u64, Timestamp)>, ReadError> {
        let mut all = Vec::new();
        for (token, _) in self.store().unfinished() {
            let records = self.store().records_at(&[token], usize::MAX)?.records;
            let locks = records.iter().filter_map(|(_, record)| record.lock());
            all.extend(locks.map(|lock| (token, lock.version.timestamp)));
        }
        Ok(all)
    }

    pub(crate) fn change_holds(&self, change: impl FnOnce(&mut LogHolds)) {
        let mut holds = self.holds();
        change(&mut holds);
        self.store().spare_log_after(holds.spared_after(), holds.always_spared_after());
    }

    pub(crate) fn holds(&self) -> MutexGuard<'_, LogHolds> {
        self.log_holds.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Appends a record of the log to a page, without its stored results. Returns `None` if it skips the record.
fn append_to_page(encoded: &[u8], since: Timestamp, page: &mut Vec<u8>) -> Option<()> {
    let view = decode_record_view(encoded).ok()?;
    let is_recent = view.version.timestamp >= since;
    // The flags say what kind of record it is.
    let flags = Record { version: view.version, expires_ms: view.expires_ms, value: None };
    // The version of a commit can be lower than those of its locks.
    if !is_recent && !flags.is_journal() {
        return None;
    }
    let decoded = view.expires_ms.and_then(|_| decode_record(&encoded.to_vec().into()).ok());
    let Some((key, record)) = decoded.filter(|(_, record)| record.has_results()) else {
        put_history_record(encoded, page);
        return Some(());
    };
    let mut plain = Vec::new();
    encode_record(&key, &record.rewritten(record.version, record.lock().as_ref()), &mut plain);
    put_history_record(&plain, page);
    Some(())
}

fn refusal(error: ReadError) -> Refusal {
    tracing::warn!(%error, "cannot read the store for a follower");
    Refusal::Damaged
}
