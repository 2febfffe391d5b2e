//! Reads the log for prefix watches.

use quorate_node::{KeyListEntry, LogCursor, LogPage, LogStart, Refusal};
use quorate_record::Timestamp;
use quorate_storage::{LogMark, ReadError, Store, StoredKey};

/// The amount of log that one operation reads.
const MAX_READ_BYTES: u64 = 1 << 20;

/// Executes [`StoreOp::ReadLog`](quorate_node::StoreOp::ReadLog).
pub(crate) fn read_log(
    store: &Store,
    prefix: &[u8],
    start: LogStart,
    since: Timestamp,
    limit: usize,
) -> Result<LogPage, Refusal> {
    try_read(store, prefix, start, since, limit).map_err(|error| {
        tracing::warn!(%error, "cannot read the log for a watch");
        Refusal::Damaged
    })
}

fn try_read(
    store: &Store,
    prefix: &[u8],
    start: LogStart,
    since: Timestamp,
    limit: usize,
) -> Result<LogPage, ReadError> {
    let found = match start {
        LogStart::End => {
            let mut page = LogPage::new(cursor(store.end_mark()?));
            page.is_end = true;
            return Ok(page);
        }
        LogStart::After(LogCursor { seq, offset, checksum }) => {
            store.changes(LogMark { seq, offset, checksum }, prefix, limit, MAX_READ_BYTES)?
        }
        LogStart::Since => None,
    };
    let Some(found) = found else {
        let mut page = LogPage::new(cursor(store.mark_before(since)?));
        page.has_skipped = true;
        page.has_lost = start != LogStart::Since;
        return Ok(page);
    };
    let entry = |it: StoredKey| KeyListEntry::new(it.key, it.version, it.name, it.expiry_ms);
    let mut page = LogPage::new(cursor(found.next));
    page.records = found.records.into_iter().map(entry).collect();
    page.is_end = found.is_end;
    page.has_skipped = found.has_skipped;
    page.has_lost = found.is_damaged;
    Ok(page)
}

const fn cursor(LogMark { seq, offset, checksum }: LogMark) -> LogCursor {
    LogCursor { seq, offset, checksum }
}
