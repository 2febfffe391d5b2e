//! The meaning of a transaction, as a pure function of the values of its keys.

use std::collections::BTreeMap;

use quorate_record::{Key, MAX_EXPIRY_MS, Record, Version};

use super::values::{Values, Writes, size_bytes};
use crate::{
    Expiry, ItemAction, ItemError, ItemResult, KeyAction, KeyOperation, MAX_TRANSACTION_BYTES,
    NoSpace, OperationResult, Refusal, Rejection, Reply, TransactionItem, Update,
    api::step::LockedWrite,
};

/// A transaction that has been validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Program {
    pub(crate) items: Vec<TransactionItem>,
    /// The keys that may be written only if they have a value, because an owner has no room for new keys.
    pub(crate) must_exist: BTreeMap<Key, NoSpace>,
}

/// How a transaction uses a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyUse {
    pub(super) writes: bool,
    /// Whether it depends on the bytes of the value, and not only on its version.
    pub(super) reads_value: bool,
}

impl KeyUse {
    pub(super) const fn add(&mut self, other: Self) {
        self.writes |= other.writes;
        self.reads_value |= other.reads_value;
    }
}

impl Program {
    pub(crate) const fn new(items: Vec<TransactionItem>) -> Self {
        Self { items, must_exist: BTreeMap::new() }
    }

    /// The size of the writes that is known before the transaction runs.
    pub(crate) fn write_bytes(items: &[TransactionItem]) -> usize {
        let bytes = |item: &TransactionItem| match &item.action {
            ItemAction::Put { value, media_type } => {
                value.len() + media_type.as_ref().map_or(0, |it| 2 + it.as_str().len())
            }
            _ => 0,
        };
        let writes = items.iter().filter(|it| it.is_write());
        writes.map(|it| LockedWrite::size_bytes(&it.key, bytes(it))).sum()
    }

    /// The keys that the transaction declares.
    pub(super) fn keys(&self) -> BTreeMap<Key, KeyUse> {
        let mut keys = BTreeMap::<Key, KeyUse>::new();
        for item in &self.items {
            let reads_value =
                matches!(item.action, ItemAction::Get | ItemAction::Add(_) | ItemAction::Expire);
            let usage = KeyUse { writes: item.is_write(), reads_value };
            keys.entry(item.key.clone()).or_default().add(usage);
        }
        keys
    }

    /// The reply if the transaction fails because of one of its keys.
    pub(super) fn failure_at(&self, key: &Key, error: ItemError) -> Reply {
        let index = self.items.iter().position(|it| it.key == *key).unwrap_or(0);
        Reply::ItemFailed { index, error }
    }

    /// Returns the reply, and the writes that must be committed before it is sent.
    pub(super) fn run(&self, values: &Values<'_>) -> (Reply, Writes) {
        let mut writes = Writes::new();
        match self.run_items(values, &mut writes) {
            Ok(results) => (Reply::Committed(results), writes),
            Err(failure) => (*failure, Writes::new()),
        }
    }

    fn run_items(
        &self,
        values: &Values<'_>,
        writes: &mut Writes,
    ) -> Result<Vec<ItemResult>, Box<Reply>> {
        let (version, mut results) = (values.next_version(), Vec::with_capacity(self.items.len()));
        let (mut read_bytes, mut write_bytes) = (0, 0);
        for (index, item) in self.items.iter().enumerate() {
            let failed = |error| Box::new(Reply::ItemFailed { index, error });
            let key = &item.key;
            let mut record = writes.get(key).or_else(|| values.get(key)).cloned();
            let is_new = values.get(key).is_none_or(Record::is_absent);
            let result = apply(item, &mut record, version, values)?.map_err(failed)?;
            match (&result, record) {
                (ItemResult::Written { .. }, Some(mut record)) => {
                    if values.time.has_expired(record.expiry_ms()) == Some(true) {
                        record = Record::tombstone(version);
                    }
                    if let Some(why) = self.must_exist.get(key).filter(|_| is_new)
                        && !record.is_absent()
                    {
                        return Err(Box::new(Rejection::NoSpace(why.clone()).into()));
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
        Ok(results)
    }
}

/// Applies one item. The outer error is the reply if this node cannot tell the time.
fn apply(
    item: &TransactionItem,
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
        ItemAction::Delete => KeyAction::Delete,
        ItemAction::Add(by) => KeyAction::Update(Update::Add(by)),
        ItemAction::Expire => KeyAction::Update(Update::Expire),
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
