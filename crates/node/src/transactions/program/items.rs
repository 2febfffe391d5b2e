//! The items of a [`TransactionCommand`](crate::TransactionCommand).

use quorate_record::{Key, MAX_EXPIRY_MS, Record, Version};
use quorate_redis::{Environment, Value, is_root};

use super::Effect;
use crate::{
    Expiry, ItemAction, ItemError, ItemResult, KeyAction, KeyOperation, MAX_TRANSACTION_BYTES,
    OperationResult, Refusal, Reply, TransactionItem, Update,
    api::{
        roots::{root_value, tree_of},
        staging::staged_len,
        step::LockedWrite,
    },
    transactions::{
        program::KeyUse,
        values::{Values, Writes, size_bytes},
    },
};

/// The size of the writes that is known before the items run.
pub(crate) fn write_bytes(items: &[TransactionItem]) -> usize {
    let bytes = |item: &TransactionItem| match &item.action {
        ItemAction::Put { value, media_type } => {
            value.len() + media_type.as_ref().map_or(0, |it| 2 + it.as_str().len())
        }
        ItemAction::Mark { .. } => super::marker::USUAL_MARKER_BYTES,
        _ => 0,
    };
    let writes = items.iter().filter(|it| it.is_write());
    writes.map(|it| LockedWrite::size_bytes(&it.key, bytes(it))).sum()
}

pub(super) fn key_use(item: &TransactionItem) -> (&Key, KeyUse) {
    let reads_value = matches!(
        item.action,
        ItemAction::Get
            | ItemAction::Add(_)
            | ItemAction::BoundedAdd(_)
            | ItemAction::Expire
            | ItemAction::TakeStaged { .. }
            | ItemAction::Mark { .. }
    );
    (&item.key, KeyUse { writes: item.is_write(), reads_value })
}

pub(super) fn run(
    items: &[TransactionItem],
    values: &Values<'_>,
    environment: &Environment<'_>,
) -> Result<Effect, Box<Reply>> {
    let version = values.next_version();
    let mut results = Vec::with_capacity(items.len());
    let mut writes = Writes::new();
    let mut read_bytes = 0;
    let mut write_bytes = 0;
    let mut staged = None;
    let mut used = Vec::new();
    for (index, item) in items.iter().enumerate() {
        let failed = |error| Box::new(Reply::ItemFailed { index, error });
        let key = &item.key;
        let mut record = writes.get(key).or_else(|| values.get(key)).cloned();
        let taken = staged.take();
        if let ItemAction::TakeStaged { elements } = item.action {
            staged = Some(take_staged(record.as_ref(), elements).map_err(failed)?);
        }
        if let Some(tree) = taken.as_ref().and_then(tree_of) {
            let (home, record) = super::moved_home(
                tree,
                [(&items[index - 1].key, false), (key, true)].into_iter(),
                values,
            );
            used.push((home.clone(), true));
            write_bytes += size_bytes([(&home, &record)].into_iter());
            writes.insert(home, record);
        }
        let mut result = apply(item, taken, &mut record, version, values)?.map_err(failed)?;
        flatten(&mut result, environment).map_err(failed)?;
        match (&result, record) {
            (ItemResult::Written { .. }, Some(mut record)) => {
                if values.time.has_expired(record.expiry_ms()) == Some(true) {
                    record = Record::tombstone(version);
                }
                write_bytes += size_bytes([(key, &record)].into_iter());
                let replaced = writes.insert(key.clone(), record);
                write_bytes -= size_bytes(replaced.iter().map(|it| (key, it)));
            }
            (ItemResult::Found { value, .. }, _) => read_bytes += value.len(),
            _ => {}
        }
        if read_bytes.max(write_bytes) > MAX_TRANSACTION_BYTES {
            return Err(failed(ItemError::TooLarge { limit_bytes: MAX_TRANSACTION_BYTES }));
        }
        results.push(result);
    }
    Ok(Effect { reply: Reply::Committed(results), writes, used })
}

/// The root of a staging key, if it is whole.
fn take_staged(record: Option<&Record>, elements: usize) -> Result<Value, ItemError> {
    let root = record.and_then(root_value).filter(|_| staged_len(record) == Some(elements));
    let current = record.filter(|it| !it.is_absent()).map(Record::name);
    root.ok_or(ItemError::ConditionFailed { current })
}

/// Replaces a root that an item has read with its elements.
fn flatten(result: &mut ItemResult, environment: &Environment<'_>) -> Result<(), ItemError> {
    if let ItemResult::Found { value, media_type, .. } = result
        && is_root(value, media_type.as_ref())
    {
        let root = Value::new(value.clone(), media_type.clone(), None);
        let flat = environment.paging.and_then(|it| root.flattened(&it.reader));
        *value = flat.ok_or(ItemError::LargeCollection)?;
    }
    Ok(())
}

/// Applies one item. The outer error is the reply if this node cannot tell the time.
fn apply(
    item: &TransactionItem,
    staged: Option<Value>,
    record: &mut Option<Record>,
    version: Version,
    values: &Values<'_>,
) -> Result<Result<ItemResult, ItemError>, Box<Reply>> {
    let expires_ms = match item.expiry {
        None => None,
        Some(Expiry::AtMs(ms) | Expiry::CopiedAtMs(ms)) => Some(ms),
        Some(Expiry::AfterMs(ttl_ms)) => {
            let now_ms =
                values.time.agreed_ms().ok_or_else(|| Box::new(Refusal::ClockAhead.into()))?;
            Some(now_ms.saturating_add(ttl_ms).min(MAX_EXPIRY_MS))
        }
    };
    let action = match item.action.clone() {
        ItemAction::Get | ItemAction::Check => KeyAction::Read,
        ItemAction::Put { value, media_type } => KeyAction::Put { value, media_type },
        ItemAction::PutStaged => {
            let Value { bytes: value, media_type, .. } = staged.expect("it follows a take");
            KeyAction::Put { value, media_type }
        }
        ItemAction::Delete | ItemAction::TakeStaged { .. } => KeyAction::Delete,
        ItemAction::Add(by) => KeyAction::Update(Update::Add(by)),
        ItemAction::BoundedAdd(add) => KeyAction::Update(Update::BoundedAdd(add)),
        ItemAction::Expire => KeyAction::Update(Update::Expire),
        // A peer has sent a marker that is not the last item.
        ItemAction::Mark { .. } => return Err(Box::new(Refusal::Malformed.into())),
    };
    let operation = KeyOperation { action, condition: item.condition.clone(), expires_ms };
    Ok(match operation.apply(record, version) {
        OperationResult::Read(_) if item.action == ItemAction::Check => Ok(ItemResult::Checked),
        OperationResult::Read(found) => Ok(match found.map(Record::into_written) {
            Some((Record { version, expires_ms, value: Some(value) }, media_type)) => {
                ItemResult::Found { version, value, expires_ms, media_type }
            }
            _ => ItemResult::NotFound,
        }),
        OperationResult::Written { version, expires_ms, value } => {
            Ok(ItemResult::Written { version, expires_ms, value })
        }
        OperationResult::ConditionFailed { current } => Err(ItemError::ConditionFailed { current }),
        OperationResult::NotUpdated(error) => Err(ItemError::NotUpdated(error)),
        other => unreachable!("{other:?} is not the result of an item"),
    })
}
