//! The commands, with one module per family, and the state of the key that they work on.

pub(crate) mod hash;
pub(crate) mod key;
pub(crate) mod list;
mod range;
mod scan;
pub(crate) mod script;
pub(crate) mod set;
pub(crate) mod string;
pub(crate) mod zset;

use bytes::Bytes;
use quorate_record::MAX_EXPIRY_MS;

use crate::{Change, Command, Environment, Reply, Value, ValueType, collection::Collection, error};

/// Executes a command, given its arguments after the key. Their number matches the arity in the
/// table. A handler that returns an error has not changed the state.
pub(crate) type Handler = fn(&mut KeyState, &[Bytes]) -> Result<Reply, Reply>;

/// A key while the commands of an operation are applied to it.
#[derive(Clone)]
pub(crate) struct KeyState {
    /// The value, which has not expired.
    value: Option<Value>,
    is_changed: bool,
    now_ms: u64,
    random_state: u64,
    max_value_bytes: usize,
    /// The name of the running command, for error replies.
    command_name: &'static str,
}

impl KeyState {
    pub(crate) fn new(value: Option<Value>, environment: &Environment<'_>) -> Self {
        let Environment { now_ms, seed: random_state, max_value_bytes, .. } = *environment;
        let value = value.filter(|value| value.expires_ms.is_none_or(|at_ms| at_ms > now_ms));
        Self { value, is_changed: false, now_ms, random_state, max_value_bytes, command_name: "" }
    }

    pub(crate) fn execute(&mut self, command: &Command) -> Reply {
        let handler = command.spec().handler.expect("an operation has only commands for one key");
        self.command_name = command.spec().name();
        let before = command.spec().is_write().then(|| (self.value.clone(), self.is_changed));
        let size = |value: &Option<Value>| value.as_ref().map_or(0, |value| value.bytes.len());
        let old_bytes = size(&self.value);
        let mut reply = handler(self, &command.args()[2..]).unwrap_or_else(|error| error);
        reply.release_value(old_bytes);
        let (bytes, limit_bytes) = (size(&self.value), self.max_value_bytes);
        match before {
            // A value from before the limit was lowered can still be edited, unless it grows.
            Some(before) if bytes > limit_bytes.max(old_bytes) => {
                (self.value, self.is_changed) = before;
                Reply::value_too_large(bytes, limit_bytes)
            }
            _ => reply,
        }
    }

    pub(crate) fn into_change(self) -> Change {
        if self.is_changed { self.value.map_or(Change::Delete, Change::Put) } else { Change::Keep }
    }

    /// The bytes of the value, if it exists and has the expected type.
    fn bytes(&self, expected: ValueType) -> Result<Option<Bytes>, Reply> {
        match &self.value {
            Some(value) if value.value_type() != expected => Err(error::WRONG_TYPE),
            value => Ok(value.as_ref().map(|value| value.bytes.clone())),
        }
    }

    fn load<C: Collection>(&self) -> Result<C, Reply> {
        self.bytes(C::TYPE)?.map_or_else(|| Ok(C::default()), C::decode)
    }

    /// Stores a collection and keeps the expiry. An empty collection deletes the key.
    fn store<C: Collection>(&mut self, collection: &C) -> Result<(), Reply> {
        let bytes = (collection.len() > 0).then(|| collection.encode()).transpose()?;
        self.replace(bytes.map(|bytes| Value::new(bytes, C::TYPE.media_type(), self.expires_ms())));
        Ok(())
    }

    /// Stores a collection from which `removed` elements were removed, and replies with that number.
    fn store_removal<C: Collection>(&mut self, rest: &C, removed: usize) -> Result<Reply, Reply> {
        if removed > 0 {
            self.store(rest)?;
        }
        Ok(Reply::count(removed))
    }

    fn replace(&mut self, value: Option<Value>) {
        self.value = value;
        self.is_changed = true;
    }

    fn expires_ms(&self) -> Option<u64> {
        self.value.as_ref()?.expires_ms
    }

    /// Sets the expiry of the existing value. A time that is not in the future deletes it.
    fn expire_at(&mut self, at_ms: i64) {
        let at_ms = u64::try_from(at_ms).unwrap_or(0).min(MAX_EXPIRY_MS);
        let value = self.value.take().filter(|_| at_ms > self.now_ms);
        self.replace(value.map(|value| Value { expires_ms: Some(at_ms), ..value }));
    }

    /// Removes the expiry, and returns whether there was one.
    fn persist(&mut self) -> bool {
        let had_expiry = self.value.as_mut().and_then(|value| value.expires_ms.take()).is_some();
        self.is_changed |= had_expiry;
        had_expiry
    }

    fn random_below(&mut self, bound: usize) -> usize {
        usize::try_from(self.random() % bound as u64).expect("it is below a `usize`")
    }

    /// A pseudorandom number from the SplitMix64 generator.
    fn random(&mut self) -> u64 {
        self.random_state = self.random_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.random_state;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }
}

/// An argument in lower case, for matching it against the names of options. An argument that is too
/// long to be an option gives an empty result, so that large values are not copied.
pub(crate) fn keyword(arg: &[u8]) -> Vec<u8> {
    if arg.len() <= 16 { arg.to_ascii_lowercase() } else { Vec::new() }
}
