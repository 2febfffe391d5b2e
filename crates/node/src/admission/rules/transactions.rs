//! Validates transactions, before anything is locked.

use std::cell::LazyCell;

use quorate_quorum::Quorum;
use quorate_record::Key;

use super::{RequestRules, check_expiry, check_writable};
use crate::{
    ItemAction, MAX_TRANSACTION_BYTES, MAX_TRANSACTION_ITEMS, RedisTransaction, Rejection,
    RequestOptions, TransactionCommand, TransactionItem,
    api::delegation::Body,
    request::{Action, KeyRequest, TimeoutScale, header::Mode, program::Program},
    transactions::program::{items, placeholder_key},
};

impl RequestRules {
    /// Returns `None` if the transaction has no items.
    pub(crate) fn transaction(
        &self,
        command: TransactionCommand,
        unix_ms: impl FnOnce() -> u64,
    ) -> Result<Option<KeyRequest>, Rejection> {
        let quorum = self.check_transaction(&command, unix_ms)?;
        let TransactionCommand { items, options } = command;
        let Some(key) = items.first().map(|it| it.key.clone()) else { return Ok(None) };
        self.request_of(key, Body::Items(items), quorum, &options).map(Some)
    }

    pub(crate) fn redis_transaction(
        &self,
        command: RedisTransaction,
    ) -> Result<KeyRequest, Rejection> {
        let RedisTransaction { operation, options } = command;
        let quorum = self.quorum_of(&options, Some("a transaction"))?;
        // A script may name no key.
        let first = operation.keys().first().map(|(key, _)| key.clone());
        let key = first.unwrap_or_else(placeholder_key);
        self.request_of(key, Body::Redis(operation), quorum, &options)
    }

    pub(super) fn request_of(
        &self,
        key: Key,
        body: Body,
        quorum: Quorum,
        options: &RequestOptions,
    ) -> Result<KeyRequest, Rejection> {
        let keys = match &body {
            Body::Items(items) => items.len(),
            Body::Redis(operation) => operation.keys().len(),
        };
        let scale = TimeoutScale::of(options).max(TimeoutScale::for_keys(keys));
        let has_script = matches!(&body, Body::Redis(it) if it.has_script());
        let allowance = self.script_allowance(options, has_script);
        let mut program = Program::new(body);
        program.commit_time =
            self.commit_time(options, program.redis().map_or(&[], |it| it.commands()));
        let mut options = *options;
        options.timeout.get_or_insert_with(|| scale.timeout(self.settings.timeout));
        let action = Action::Transaction(Box::new(program));
        let timeout = self.time_left(&options)? + allowance;
        Ok(KeyRequest::new(key, action, quorum, Mode::Atomic, timeout, scale))
    }

    pub(super) fn check_transaction(
        &self,
        command: &TransactionCommand,
        unix_ms: impl FnOnce() -> u64,
    ) -> Result<Quorum, Rejection> {
        let quorum = self.quorum_of(&command.options, Some("a transaction"))?;
        if command.items.len() > MAX_TRANSACTION_ITEMS {
            let reason = format!("a transaction can have at most {MAX_TRANSACTION_ITEMS} items");
            return Err(Rejection::invalid("items", reason));
        }
        let unix_ms = LazyCell::new(unix_ms);
        command.items.iter().try_for_each(|item| self.check_item(item, || *unix_ms))?;
        check_moves(&command.items)?;
        let bytes = items::write_bytes(&command.items);
        if bytes > MAX_TRANSACTION_BYTES {
            return Err(Rejection::ValueTooLarge { bytes, limit_bytes: MAX_TRANSACTION_BYTES });
        }
        Ok(quorum)
    }

    fn check_item(
        &self,
        item: &TransactionItem,
        unix_ms: impl FnOnce() -> u64,
    ) -> Result<(), Rejection> {
        check_writable(&item.key)?;
        item.condition.as_ref().map(|it| self.check_condition(it)).transpose()?;
        if let ItemAction::BoundedAdd(add) = item.action {
            self.check_bounds(add)?;
        }
        if let ItemAction::TakeStaged { .. } = item.action {
            self.check_staging(&item.key)?;
        }
        if let ItemAction::Put { value, media_type } = &item.action {
            self.check_value(value, media_type.as_ref())?;
        }
        let limit_bytes = self.settings.max_value_bytes;
        match (&item.action, item.expiry) {
            (ItemAction::Put { value, .. }, _) if value.len() > limit_bytes => {
                Err(Rejection::ValueTooLarge { bytes: value.len(), limit_bytes })
            }
            (ItemAction::Mark { .. }, _) => {
                Err(Rejection::invalid("op", "only the node adds a marker"))
            }
            (ItemAction::Check, _) if item.condition.is_none() => {
                Err(Rejection::invalid("if-match", "a check needs a condition"))
            }
            (ItemAction::Get | ItemAction::Check, Some(_)) => {
                Err(Rejection::invalid("ttl_ms", "a get or a check cannot set an expiry"))
            }
            (action, Some(expiry)) => check_expiry(expiry, *action != ItemAction::Delete, unix_ms),
            (_, None) => Ok(()),
        }
    }
}

/// Each staged collection must go to exactly one key.
fn check_moves(items: &[TransactionItem]) -> Result<(), Rejection> {
    let takes = items.iter().map(|it| matches!(it.action, ItemAction::TakeStaged { .. }));
    let puts = items.iter().map(|it| it.action == ItemAction::PutStaged);
    if [false].into_iter().chain(takes).eq(puts.chain([false])) {
        Ok(())
    } else {
        Err(Rejection::invalid("op", "a put_staged must directly follow a take_staged"))
    }
}
