//! Applies the operations of Redis clients to records.
//!
//! `TIME` is the clock by which values expire, and strictly increases on each node. A key's new coordinator first waits out the
//! difference from the previous one's clock, up to 50 ms. Versions would need no wait, but they jump ahead after a restart.

use quorate_record::{Record, Version};
use quorate_redis::{Change, Completion, Environment, Operation, Watch};

pub(crate) use crate::api::redis_call::{MAX_INLINE_BYTES, is_quick, is_quick_on_root, value};
use crate::{
    Refusal,
    api::{
        operation::live,
        roots::{has_full_root, must_wait_for_flush},
    },
    context::{
        absent_deletes::DeleteRecorder,
        clock::UnixTime,
        pages::{PageAccess, PageFault, PageUsage, Validity},
    },
};

/// Like [`apply`], with access to pages. Returns `None`, and leaves the record as it is, if the operation must wait for a flush.
pub(crate) fn apply_with_pages(
    operation: &Operation,
    record: &mut Option<Record>,
    versions: (Version, Option<Version>),
    environment: &Environment<'_>,
    deletes: &DeleteRecorder,
    (pages, usage): (&PageAccess, &mut PageUsage),
) -> Option<(Completion, bool)> {
    let must_flush_first = record.as_ref().is_some_and(|it| pages.must_flush_first(it));
    // Evaluating the operation would decode the whole root in vain.
    if must_flush_first && operation.edits_value() && !operation.is_read_only() {
        return None;
    }
    let mut new = record.clone();
    let (result, validity) =
        pages.run(environment, usage, |it| apply(operation, &mut new, versions, it, deletes));
    let must_wait = |old: &Record| {
        new.iter().any(|new| must_wait_for_flush(old, new, pages.full_root_bytes))
            || (must_flush_first && result.1 && new.iter().any(|it| pages.must_flush_first(it)))
            || (result.0.exceeds_root() && has_full_root(old, pages.full_root_bytes))
    };
    let failure = |fault: PageFault| (fault.completion(Some(operation.key())), false);
    match (validity, record.as_ref().filter(|it| must_wait(it))) {
        (Err(fault), _) => Some(failure(fault)),
        (Ok(Validity::LacksPages), _) => Some((result.0, false)),
        (Ok(Validity::Valid), Some(full)) => pages.check_flush(full).err().map(failure),
        (Ok(Validity::Valid), None) => {
            *record = new;
            Some(result)
        }
    }
}

/// Applies an operation to a record that has not expired. `latest` is the version of the last change of the key, or the purge
/// horizon if no record of it remains.
///
/// Returns whether the record has changed. A new record gets `version`.
pub(crate) fn apply(
    operation: &Operation,
    record: &mut Option<Record>,
    (version, latest): (Version, Option<Version>),
    environment: &Environment<'_>,
    deletes: &DeleteRecorder,
) -> (Completion, bool) {
    let has_siblings = record.as_ref().is_some_and(|it| it.sibling_count() > 1);
    let newest = record.clone().map(Record::into_written).filter(|(it, _)| !it.is_absent());
    let name = newest.as_ref().map(|(newest, _)| newest.version);
    // A repeated delete, and a lock that was released without a write, have left the version of the last change in the tombstone.
    let deleted = record.as_ref().filter(|it| it.is_absent()).map(Record::attributes);
    let latest = deleted.and_then(|it| it.absent_since.or(it.name)).or(latest);
    if operation.watch.is_some_and(|watch| !is_unchanged(watch, name, latest)) {
        return (Completion::WatchFailed, false);
    }
    if has_siblings && operation.edits_value() {
        return (Completion::Aborted(Completion::SIBLINGS), false);
    }
    let current = newest.and_then(|(newest, media_type)| value(newest, media_type));
    let outcome = match operation.apply(current, environment) {
        Ok(outcome) => outcome,
        Err(reply) => return (Completion::Aborted(reply), false),
    };
    *record = Some(match outcome.change {
        Change::Keep => return (Completion::Applied(outcome.replies), false),
        Change::Put(new) => live(version, new.bytes, new.expires_ms, new.media_type),
        Change::Delete => Record::tombstone(version),
        Change::DeleteAgain => match deletes.record(version, latest) {
            Some(record) => record,
            None => return (Completion::Applied(outcome.replies), false),
        },
    });
    (Completion::Applied(outcome.replies), true)
}

/// Rejects an operation that needs the time while the nodes' clocks disagree.
pub(crate) const fn check_time(uses_time: bool, agreed_ms: Option<u64>) -> Result<(), Refusal> {
    if agreed_ms.is_none() && uses_time { Err(Refusal::ClockAhead) } else { Ok(()) }
}

/// `name` is the client-visible version of the current value.
pub(crate) fn is_unchanged(watch: Watch, name: Option<Version>, latest: Option<Version>) -> bool {
    match watch {
        Watch::Value(version) => name == Some(version),
        Watch::Absent { tombstone, since_ms } => {
            // Above that time, the tombstone of a value that came and went may have been purged.
            let is_old_horizon = |it: Version| it.is_buried() && it.timestamp.wall_ms() < since_ms;
            name.is_none() && (latest <= tombstone || latest.is_some_and(is_old_horizon))
        }
    }
}

#[cfg(test)]
mod tests;

/// The environment of Redis commands, with the interpreter and the clocks of a `worker`.
pub(crate) fn redis_environment<'a>(
    worker: Option<&Environment<'a>>,
    time: UnixTime,
    max_value_bytes: usize,
) -> Environment<'a> {
    let mut environment = worker.copied().unwrap_or(Environment::new(0, 0));
    environment.now_ms = time.earliest_ms();
    environment.max_value_bytes = max_value_bytes;
    environment.has_pubsub = true;
    environment.aborts_at_other_key = true;
    environment
}
