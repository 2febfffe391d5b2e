//! Writes that take effect once, however often and on whichever nodes they are sent (`docs/design/transactions.md`).
//!
//! Such a write commits a *marker* with its result, whose TTL a majority of the clocks judges. If a key cannot even
//! be locked, as with siblings, the transaction starts again with only its marker. A rejection stores nothing. The
//! stored version is the real one, because a run chooses the version of its writes before the commit. The marker of
//! deletes may use the reserve of a full node, like their tombstones.

use std::{ops::RangeInclusive, time::Duration};

use quorate_record::Key;

use crate::{Command, Rejection, TransactionItem};

/// The prefix of the *markers*, each of which holds the result of the write with one idempotency key.
pub const MARKER_PREFIX: &[u8] = b"\xffquorate/idempotency/";

/// The maximum length of an [`IdempotencyKey`], in bytes.
const MAX_IDEMPOTENCY_KEY_BYTES: usize = 255;

/// The values that `RequestSettings::idempotency_ttl` can have.
pub const IDEMPOTENCY_TTLS: RangeInclusive<Duration> =
    Duration::from_secs(10)..=Duration::from_hours(30 * 24);

/// The default of that setting.
pub const DEFAULT_IDEMPOTENCY_TTL: Duration = Duration::from_mins(10);

/// The name of the option in a [`Rejection::Invalid`], which is that of the HTTP header.
pub const IDEMPOTENCY_OPTION: &str = "quorate-idempotency-key";

/// The name that a client has given to a write, together with that client's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    marker: Key,
}

/// A write with an idempotency key. Its reply is that of the command, or `Reply::Replayed`.
#[derive(Clone, Debug)]
pub struct IdempotentCommand {
    /// The key.
    pub key: IdempotencyKey,
    /// A write, an update or a transaction.
    pub command: Command,
}

impl IdempotencyKey {
    /// The keys of different `owner`s are unrelated.
    ///
    /// # Errors
    /// [`Rejection::Invalid`] if `name` is empty or too long.
    pub fn new(owner: u64, name: &[u8]) -> Result<Self, Rejection> {
        if !(1..=MAX_IDEMPOTENCY_KEY_BYTES).contains(&name.len()) {
            let reason =
                format!("an idempotency key must have 1 to {MAX_IDEMPOTENCY_KEY_BYTES} bytes");
            return Err(Rejection::invalid(IDEMPOTENCY_OPTION, reason));
        }
        let marker = [MARKER_PREFIX, format!("{owner:x}/").as_bytes(), name].concat();
        Ok(Self { marker: Key::new(marker).expect("it is short") })
    }

    /// The key of its marker.
    #[must_use]
    pub const fn marker(&self) -> &Key {
        &self.marker
    }
}

/// Whether a key is in the range of the markers. No tool copies, shows or undoes such a key.
#[must_use]
pub fn is_marker(key: &Key) -> bool {
    key.as_bytes().starts_with(MARKER_PREFIX)
}

impl Command {
    /// Makes a write safe to repeat. A command that only reads is returned unchanged, because it already is.
    #[doc(hidden)]
    #[must_use]
    pub fn with_idempotency_key(self, key: IdempotencyKey) -> Self {
        let is_write = match &self {
            Self::Write(_) | Self::Update(_) => true,
            Self::Transaction(it) => it.items.iter().any(TransactionItem::is_write),
            _ => false,
        };
        if !is_write {
            return self;
        }
        Self::Idempotent(Box::new(IdempotentCommand { key, command: self }))
    }

    /// The command itself, or the one that it wraps with an idempotency key.
    #[doc(hidden)]
    #[must_use]
    pub fn without_idempotency_key(&self) -> &Self {
        match self {
            Self::Idempotent(it) => &it.command,
            _ => self,
        }
    }
}
