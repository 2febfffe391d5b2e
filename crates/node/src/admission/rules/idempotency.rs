//! Turns a write with an idempotency key into a transaction whose last item is its marker.

use quorate_quorum::Quorum;

use super::RequestRules;
use crate::{
    Command, Consistency, Expiry, ItemAction, MAX_TRANSACTION_BYTES, Rejection, RequestOptions,
    TransactionItem, Update, UpdateCommand, WriteCommand,
    api::{
        delegation::Body,
        idempotency::{IDEMPOTENCY_OPTION, IdempotentCommand},
    },
    request::KeyRequest,
    transactions::program::{items, marker},
};

impl RequestRules {
    pub(crate) fn idempotent(
        &self,
        command: IdempotentCommand,
        unix_ms: impl FnOnce() -> u64,
    ) -> Result<KeyRequest, Rejection> {
        let quorum = self.check_idempotent(&command, unix_ms)?;
        let IdempotentCommand { key, command } = command;
        let is_transaction = matches!(command, Command::Transaction(_));
        let (mut items, options) = match command {
            Command::Write(write) => (vec![item_of_write(&write)], write.options),
            Command::Update(update) => (vec![item_of_update(&update)?], update.options),
            Command::Transaction(transaction) => (transaction.items, transaction.options),
            _ => unreachable!("it has been checked"),
        };
        let digest = marker::digest(&items, is_transaction);
        let ttl_ms = u64::try_from(self.settings.idempotency_ttl.as_millis()).unwrap_or(u64::MAX);
        let mut marker = TransactionItem::new(key.marker().clone(), ItemAction::Mark { digest });
        marker.expiry = Some(Expiry::AfterMs(ttl_ms));
        items.push(marker);
        let bytes = items::write_bytes(&items);
        if bytes > MAX_TRANSACTION_BYTES {
            return Err(Rejection::ValueTooLarge { bytes, limit_bytes: MAX_TRANSACTION_BYTES });
        }
        self.request_of(items[0].key.clone(), Body::Items(items), quorum, &options)
    }

    pub(super) fn check_idempotent(
        &self,
        idempotent: &IdempotentCommand,
        unix_ms: impl FnOnce() -> u64,
    ) -> Result<Quorum, Rejection> {
        match &idempotent.command {
            Command::Write(write) if write.context.is_some() => {
                Err(invalid("a write with a context cannot have an idempotency key"))
            }
            Command::Write(write) if write.wait_for_owners => Err(Rejection::invalid(
                "wait",
                "a write with an idempotency key cannot wait for all owners",
            )),
            Command::Write(write) => self.idempotent_quorum(write.options).and_then(|quorum| {
                self.check_write(write, unix_ms)?;
                Ok(quorum)
            }),
            Command::Update(update) => {
                item_of_update(update).and_then(|_| self.check_update(update, unix_ms))
            }
            Command::Transaction(transaction) => self.check_transaction(transaction, unix_ms),
            _ => Err(invalid("only a write can have an idempotency key")),
        }
    }

    /// A default write becomes atomic. One that asks for anything else is rejected.
    fn idempotent_quorum(&self, mut options: RequestOptions) -> Result<Quorum, Rejection> {
        options.consistency.take_if(|it| *it == Consistency::Quorum);
        if options.sloppy == Some(true) {
            let reason = "a write with an idempotency key cannot use a sloppy quorum";
            return Err(Rejection::invalid("sloppy", reason));
        }
        self.quorum_of(&options, Some("a write with an idempotency key"))
    }
}

fn item_of_write(write: &WriteCommand) -> TransactionItem {
    let action = match write.value.clone() {
        Some(value) => ItemAction::Put { value, media_type: write.media_type.clone() },
        None => ItemAction::Delete,
    };
    let condition = write.condition.clone();
    TransactionItem { key: write.key.clone(), action, condition, expiry: write.expiry }
}

fn item_of_update(update: &UpdateCommand) -> Result<TransactionItem, Rejection> {
    let action = match update.update {
        Update::Add(by) => ItemAction::Add(by),
        Update::BoundedAdd(add) => ItemAction::BoundedAdd(add),
        Update::Expire => ItemAction::Expire,
        Update::Redis(_) | Update::Append(_) => {
            return Err(invalid("this update cannot have an idempotency key"));
        }
    };
    let condition = update.condition.clone();
    Ok(TransactionItem { key: update.key.clone(), action, condition, expiry: update.expiry })
}

fn invalid(reason: &str) -> Rejection {
    Rejection::invalid(IDEMPOTENCY_OPTION, reason)
}
