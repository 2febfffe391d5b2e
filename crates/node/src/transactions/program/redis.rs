//! The commands of a Redis client, as a transaction (`docs/design/transactions.md`).

use quorate_planted::planted;
use quorate_record::{Key, Record};
use quorate_redis::{
    Change, Completion, Environment, Grouping, MultiOperation, TransactionLimits, Value, Watch,
};

use super::Effect;
use crate::{
    RedisReply, Reply,
    api::{
        delegation::MAX_DELEGATED_KEYS,
        operation::live,
        reply::aborted,
        roots::{tree_of, written_value},
        step::LockedWrite,
    },
    context::pages::PageFault,
    request::redis::{check_time, is_unchanged},
    transactions::values::{Values, Writes, size_bytes},
};

/// A request that deletes more absent keys records none of them. Recording locks the keys, and only transactions of this size can
/// be delegated. Larger ones that overlap would take turns across nodes, and make small ones time out.
const MAX_REPEATED_DELETES: usize = MAX_DELEGATED_KEYS;

/// The size of the writes that is known before the operation runs.
pub(crate) fn write_bytes(operation: &MultiOperation) -> usize {
    let written = operation.keys().iter().filter(|(_, access)| access.expects_write);
    written.map(|(key, access)| LockedWrite::size_bytes(key, access.set_bytes)).sum()
}

/// The reply for an operation that cannot have the pages that it needs.
pub(super) fn page_failure(fault: PageFault) -> Reply {
    aborted(fault.error(None))
}

/// The new homes of the roots that have come from other keys.
fn moved_homes(
    changes: &[(Key, Change)],
    current: impl Fn(&Key) -> Option<Value>,
    values: &Values<'_>,
) -> Vec<(Key, Record)> {
    planted!(RenameLeavesHome, return Vec::new());
    let new_tree =
        |change: &Change| if let Change::Put(new) = change { tree_of(new) } else { None };
    let written = || changes.iter().filter(|it| it.1.is_visible());
    let moved = written().filter_map(|(key, change)| {
        new_tree(change).filter(|it| current(key).as_ref().and_then(tree_of) != Some(*it))
    });
    let with_home = |tree| {
        let written = written().map(|(key, change)| (key, new_tree(change) == Some(tree)));
        super::moved_home(tree, written, values)
    };
    moved.map(with_home).collect()
}

/// Aborts a run that exceeds the limits on its keys or its writes. `spared_bytes` of those will be gone in a later attempt.
pub(in crate::transactions) fn limit_size(
    mut effect: Effect,
    operation: &MultiOperation,
    limits: TransactionLimits,
    spared_bytes: usize,
) -> Effect {
    let named = operation.keys();
    let is_named = |key: &Key| named.binary_search_by(|it| it.0.cmp(key)).is_ok();
    let found = effect.used.iter().filter(|(key, _)| !is_named(key));
    let fits = size_bytes(effect.writes.iter()) <= limits.write_bytes() + spared_bytes;
    if !fits || named.len() + found.count() > limits.keys() || effect.writes.len() > limits.keys() {
        effect = Effect { reply: aborted(MultiOperation::TOO_LARGE), ..effect }.without_writes();
    }
    if !fits || matches!(&effect.reply, Reply::Redis(it) if it.completion.exceeds_root()) {
        explain_write_limit(&mut effect.reply, limits);
    }
    effect
}

/// Adds the cause to a rejection of writes, if those are limited to less than the setting that the error names.
#[cold]
pub(crate) fn explain_write_limit(reply: &mut Reply, limits: TransactionLimits) {
    if let Reply::Redis(reply) = reply
        && limits.stored_bytes < limits.bytes
    {
        reply.completion.annotate_size_errors(
            " (writes are limited to 8 MiB while a node is short of disk space)",
        );
    }
}

/// The records for the deletes of these absent keys. There are none if they are skipped, as when they do not fit beside `writes`.
fn repeated_deletes(
    keys: &[Key],
    writes: &Writes,
    values: &Values<'_>,
    limits: TransactionLimits,
) -> Writes {
    let record = |key: &Key| {
        let last_change = values.get(key).map(Record::last_change);
        Some((key.clone(), values.deletes.record(values.next_version(), last_change)?))
    };
    let records: Writes = keys.iter().map_while(record).collect();
    if !records.is_empty() && size_bytes(records.iter().chain(writes)) > limits.write_bytes() {
        values.deletes.skip_large();
        return Writes::new();
    }
    records
}

pub(super) fn run(
    operation: &MultiOperation,
    values: &Values<'_>,
    environment: &Environment<'_>,
) -> Effect {
    if let Err(why) = check_time(operation.uses_time(), values.time.agreed_ms()) {
        return Effect::none(why.into());
    }
    let has_changed = |(key, watch): &(Key, Watch)| {
        planted!(TransactionIgnoresWatch, return false);
        let latest = values.get(key);
        let name = latest.filter(|it| !it.is_absent()).map(Record::name);
        !is_unchanged(*watch, name, latest.map(Record::last_change))
    };
    if operation.watches().iter().any(has_changed) {
        return Effect::none(RedisReply::unwritten(Completion::WatchFailed));
    }
    let current = |key: &Key| values.get(key).and_then(written_value);
    let outcome = operation.apply(&current, environment);
    let version = values.next_version();
    let mut used = Vec::with_capacity(outcome.keys.len());
    let mut writes = Writes::new();
    for (home, record) in moved_homes(&outcome.keys, current, values) {
        used.push((home.clone(), true));
        writes.insert(home, record);
    }
    let mut absent_keys = Vec::new();
    for (key, change) in outcome.keys {
        let record = match change {
            Change::Keep => {
                used.push((key, false));
                continue;
            }
            Change::DeleteAgain => {
                absent_keys.push(key);
                continue;
            }
            Change::Put(new) => live(version, new.bytes, new.expires_ms, new.media_type),
            Change::Delete => Record::tombstone(version),
        };
        used.push((key.clone(), true));
        writes.insert(key, record);
    }
    let has_too_many = absent_keys.len() > MAX_REPEATED_DELETES;
    let repeated = if has_too_many && operation.grouping() != Grouping::Batch {
        values.deletes.skip_large();
        Writes::new()
    } else if has_too_many && values.deletes.is_recording() {
        // The connection runs the requests of an aborted batch again, in smaller jobs.
        used.extend(absent_keys.into_iter().map(|key| (key, false)));
        let error =
            quorate_redis::Reply::error("TRYAGAIN", "the batch deletes too many absent keys");
        return Effect { used, ..Effect::none(aborted(error)) }.without_writes();
    } else {
        repeated_deletes(&absent_keys, &writes, values, environment.limits)
    };
    used.extend(absent_keys.into_iter().map(|key| (key, !repeated.is_empty())));
    writes.extend(repeated);
    let discards_siblings = |key: &Key| {
        values.get(key).is_some_and(|it| it.sibling_count() > 1) && operation.edits_value_of(key)
    };
    let reply = match outcome.replies {
        Ok(_) if writes.keys().any(discards_siblings) => aborted(Completion::SIBLINGS),
        Ok(replies) => {
            let written = (!writes.is_empty()).then_some(version);
            let reply =
                Reply::Redis(RedisReply { completion: Completion::Applied(replies), written });
            return Effect { reply, writes, used };
        }
        Err(error) => aborted(error),
    };
    Effect { used, ..Effect::none(reply) }.without_writes()
}
