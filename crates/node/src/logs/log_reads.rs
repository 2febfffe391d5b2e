//! The replica's side of prefix watches: reads pages of the log for coordinators, and waits for writes at its end.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_record::{Key, Timestamp};

use crate::{
    Capacity, PeerResponse, Refusal, StoreOp,
    api::{
        watch::{LogChanges, LogPage, LogRead, LogStart},
        watch_position::low_bits,
    },
    context::{
        Context,
        routing::Origin,
        waiters::{LogsStore, LogsTimer},
    },
    repair::purge::{MAX_REPORT_LAG, promised_floor},
    timing::MAX_REQUEST_DURATION,
};

/// The longest time from issuing a version to its acknowledgement: the longest timeout, and room for clock differences.
const MAX_WRITE_MS: u64 = 90_000;

const _: () = assert!(MAX_REQUEST_DURATION.as_millis() < MAX_WRITE_MS as u128);

/// How far a watch holds purging behind the write floor while space is short. An archive lags that floor by about 3 s, and an undo needs
/// the tombstones that its archive lacks.
const SHORT_HOLD_MS: u64 = 8_000;

const _: () = assert!((SHORT_HOLD_MS as u128) < MAX_REPORT_LAG.as_millis());

/// The state of the other parts that goes into a response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) write_floor: Timestamp,
    pub(crate) oldest_hint: Option<Timestamp>,
    pub(crate) horizon: Timestamp,
}

/// The reads of this node's log that are pending in the store, or wait for a write.
#[derive(Debug, Default)]
pub(crate) struct LogReads {
    open: BTreeMap<u64, OpenRead>,
    last_request: Option<Instant>,
}

#[derive(Debug)]
struct OpenRead {
    origin: Origin,
    read: LogRead,
    until: Instant,
    /// Whether the cursor of the request belongs to another incarnation.
    has_lost: bool,
    is_waiting: bool,
}

impl LogReads {
    pub(crate) fn serve(&mut self, origin: Origin, mut read: LogRead, cx: &mut Context<'_>) {
        self.last_request = Some(cx.now.instant);
        if cx.is_full(Capacity::LogReads, self.open.len()) {
            return cx.respond(origin, PeerResponse::Refused(Refusal::Overloaded));
        }
        let has_lost =
            matches!(read.start, LogStart::After(_)) && read.incarnation != incarnation(cx);
        if has_lost {
            read.start = LogStart::Since;
        }
        let id = cx.fresh_id();
        let until = cx.now.instant + read.wait.min(MAX_REQUEST_DURATION);
        let open = OpenRead { origin, read, until, has_lost, is_waiting: false };
        open.read_store(id, cx);
        self.open.insert(id, open);
    }

    /// Responds with the page that the store has read, or waits for a write if there is nothing to report.
    pub(crate) fn page_read(
        &mut self,
        id: u64,
        page: Result<LogPage, Refusal>,
        bounds: Bounds,
        cx: &mut Context<'_>,
    ) {
        let Some(mut open) = self.open.remove(&id) else { return };
        let mut page = match page {
            Ok(page) => page,
            Err(why) => return cx.respond(open.origin, PeerResponse::Refused(why)),
        };
        cx.note_usage(Capacity::ChangesPerPage, page.records.len());
        page.has_lost |= open.has_lost;
        // The records that a layout change moves here are not changes. The previous owners report those that arrive late.
        page.records.retain(|record| {
            record.version.timestamp >= open.read.since
                || !cx.is_new_owner(quorate_ring::token(record.key.as_bytes()))
        });
        let has_news = !page.records.is_empty() || page.has_skipped || page.has_lost;
        if page.is_end && !has_news && open.until > cx.now.instant {
            open.read.start = LogStart::After(page.next);
            open.is_waiting = true;
            cx.set_timer(open.until, LogsTimer::LogRead(id));
            self.open.insert(id, open);
            return;
        }
        let settled_ms = cx.clock().agreed_ms(cx.now).saturating_sub(MAX_WRITE_MS);
        let floor = bounds.write_floor.max(Timestamp::from_wall_ms(settled_ms));
        let floor = bounds.oldest_hint.map_or(floor, |oldest| oldest.min(floor));
        let changes = LogChanges::new(page, incarnation(cx), floor, bounds.horizon);
        cx.respond(open.origin, PeerResponse::Log(Box::new(changes)));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Ends the waits for a key that the store may have changed. This includes reads that are pending in the store, which may
    /// have missed the write.
    pub(crate) fn stored(&mut self, key: &Key, cx: &mut Context<'_>) {
        for (&id, open) in &mut self.open {
            if key.as_bytes().starts_with(&open.read.prefix) {
                open.end_wait(id, cx);
            }
        }
    }

    pub(crate) fn timer_fired(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(open) = self.open.get_mut(&id) {
            open.end_wait(id, cx);
        }
    }

    /// Whether a watch has read this node's log within `retention`.
    pub(crate) fn is_watched(&self, retention: Duration, now: Instant) -> bool {
        self.last_request.is_some_and(|last| now < last + retention)
    }

    /// Lowers this node's report in a purge round while it is being watched. Purging is the only thing that removes the last
    /// change of a key from the log, so this keeps the positions of disconnected watchers valid. They can recover from a lost position, so
    /// the hold is brief if writes need the space.
    pub(crate) fn limit_report(
        &self,
        report: Timestamp,
        retention: Duration,
        is_space_short: bool,
        cx: &Context<'_>,
    ) -> Timestamp {
        if !self.is_watched(retention, cx.now.instant) {
            return report;
        }
        let retention_ms = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
        let mut kept_ms = cx.clock().agreed_ms(cx.now).saturating_sub(retention_ms);
        if is_space_short {
            kept_ms = kept_ms.max(promised_floor(cx).wall_ms().saturating_sub(SHORT_HOLD_MS));
        }
        report.min(Timestamp::from_wall_ms(kept_ms))
    }
}

impl OpenRead {
    fn read_store(&self, id: u64, cx: &mut Context<'_>) {
        let LogRead { prefix, start, since, .. } = self.read.clone();
        let op = StoreOp::ReadLog { prefix, start, since, limit: cx.limits.changes_per_page };
        cx.store(op, LogsStore::Log { id });
    }

    fn end_wait(&mut self, id: u64, cx: &mut Context<'_>) {
        if std::mem::take(&mut self.is_waiting) {
            cx.clear_timer(self.until, LogsTimer::LogRead(id));
            self.read_store(id, cx);
        }
        self.until = cx.now.instant;
    }
}

fn incarnation(cx: &Context<'_>) -> u32 {
    low_bits(cx.clock().writer().incarnation)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START_MS, Surroundings};

    #[test]
    fn a_watch_holds_purging_back_only_briefly_while_space_is_short() {
        let mut surroundings = Surroundings::new(3);
        let watched =
            LogReads { last_request: Some(surroundings.now.instant), ..LogReads::default() };
        let cx = &surroundings.context();
        let floor = promised_floor(cx);
        let report_ms = |reads: &LogReads, is_space_short| {
            reads.limit_report(floor, Duration::from_secs(60), is_space_short, cx).wall_ms()
        };
        assert_eq!(report_ms(&watched, false), START_MS - 60_000);
        assert_eq!(report_ms(&watched, true), floor.wall_ms() - SHORT_HOLD_MS);
        assert_eq!(report_ms(&LogReads::default(), true), floor.wall_ms());
    }
}
