//! Reads the log for prefix watches and followers.

use quorate_node::{KeyListEntry, LogCursor, LogPage, LogStart, Refusal};
use quorate_record::Timestamp;
use quorate_storage::{LogMark, ReadError, Store, StoredChanges, StoredKey};

/// The amount of log that one operation reads.
pub(crate) const MAX_READ_BYTES: u64 = 1 << 20;

/// Executes [`StoreOp::ReadLog`](quorate_node::StoreOp::ReadLog).
pub(crate) fn read_log(
    store: &Store,
    prefix: &[u8],
    start: LogStart,
    since: Timestamp,
    limit: usize,
) -> Result<LogPage, Refusal> {
    let read = |after| store.changes(after, prefix, limit, MAX_READ_BYTES);
    read_page(store, start, since, read).map_err(|error| {
        tracing::warn!(%error, "cannot read the log for a watch");
        Refusal::Damaged
    })
}

/// Returns the page at `start`. It calls `read` if that is a cursor.
pub(crate) fn read_page(
    store: &Store,
    start: LogStart,
    since: Timestamp,
    read: impl FnOnce(LogMark) -> Result<Option<StoredChanges>, ReadError>,
) -> Result<LogPage, ReadError> {
    let found = match start {
        LogStart::End => {
            let mut page = LogPage::new(cursor(store.end_mark()?));
            page.is_end = true;
            return Ok(page);
        }
        LogStart::After(LogCursor { seq, offset, checksum }) => {
            read(LogMark { seq, offset, checksum })?
        }
        LogStart::Since => None,
    };
    let Some(found) = found else {
        let mut page = LogPage::new(cursor(store.mark_before(since)?));
        page.has_skipped = true;
        page.has_lost = start != LogStart::Since;
        return Ok(page);
    };
    let entry = |it: StoredKey| KeyListEntry {
        absent_since: it.absent_since,
        ..KeyListEntry::new(it.key, it.version, it.name, it.expiry_ms)
    };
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
