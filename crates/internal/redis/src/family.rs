//! The commands, with one module per family, and the state of the key that they work on.

pub(crate) mod bitmap;
pub(crate) mod combine;
mod decoded;
mod elements;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod journal;
pub(crate) mod key;
pub(crate) mod keys;
pub(crate) mod list;
pub(crate) mod moves;
pub(crate) mod random;
mod range;
mod scan;
pub(crate) mod script;
pub(crate) mod set;
pub(crate) mod stream;
pub(crate) mod string;
pub(crate) mod zset;

use bytes::Bytes;
use quorate_record::MAX_EXPIRY_MS;

use crate::{
    Change, Command, CommandSpec, Environment, Family, Reply, Value, ValueType,
    collection::Paging,
    error::{self, CommandError},
    transaction_limits::TransactionLimits,
};

/// Executes a command, given its arguments after the key. Their number matches the arity in the table. A
/// handler that returns an error has not changed the state.
pub(crate) type Handler = fn(&mut KeyState, &[Bytes]) -> Result<Reply, CommandError>;

/// A key while the commands of an operation are applied to it.
pub(crate) struct KeyState {
    /// The value, which has not expired.
    value: Option<Value>,
    is_changed: bool,
    /// Whether a command has deleted the key while it was absent.
    is_deleted_again: bool,
    decoded: Option<Box<dyn decoded::Decoded>>,
    /// Whether `decoded` has changes that the bytes of `value` lack.
    has_stale_bytes: bool,
    /// The most that those changes add to the value.
    reserved_bytes: usize,
    /// The most elements that they add.
    reserved_elements: usize,
    /// Set by the first script.
    journal: Option<journal::Journal>,
    /// How often a field was looked up in an encoded hash.
    field_searches: usize,
    now_ms: u64,
    random_state: u64,
    max_value_bytes: usize,
    max_built_bytes: usize,
    pub(crate) limits: TransactionLimits,
    paging: Option<Paging>,
    /// The name of the running command, for error replies.
    command_name: &'static str,
}

/// The state before a command or a script that may have to be undone.
struct Checkpoint {
    value: Option<Value>,
    is_changed: bool,
    is_deleted_again: bool,
}

impl KeyState {
    pub(crate) fn new(value: Option<Value>, environment: &Environment<'_>) -> Self {
        let Environment { now_ms, seed: random_state, max_value_bytes, .. } = *environment;
        let value = value.filter(|value| value.expires_ms.is_none_or(|at_ms| at_ms > now_ms));
        Self {
            value,
            is_changed: false,
            is_deleted_again: false,
            decoded: None,
            has_stale_bytes: false,
            reserved_bytes: 0,
            reserved_elements: 0,
            journal: None,
            field_searches: 0,
            now_ms,
            random_state,
            max_value_bytes,
            max_built_bytes: environment.max_built_bytes,
            limits: environment.limits,
            paging: environment.paging.cloned(),
            command_name: "",
        }
    }

    /// Executes a command that has this as its only key.
    pub(crate) fn execute(&mut self, command: &Command) -> Result<Reply, CommandError> {
        let handler = command.spec().handler.expect("it is a command for one key");
        self.run(command, |state| handler(state, &command.args()[2..]))
    }

    /// Like [`execute`](Self::execute), with the handler for a command whose key is not its first argument.
    fn run(
        &mut self,
        command: &Command,
        handler: impl FnOnce(&mut Self) -> Result<Reply, CommandError>,
    ) -> Result<Reply, CommandError> {
        self.command_name = command.spec().name();
        let spec = command.spec();
        if spec.is_write() {
            self.record_write(command);
        }
        let may_overflow = spec.is_write() && self.may_overflow(command)?;
        let before = may_overflow.then(|| self.checkpoint());
        let old_bytes = self.stored_bytes();
        let mut result = handler(self);
        // The elements of a collection are copies.
        if let (Ok(reply), Family::String) = (&mut result, spec.family()) {
            reply.release_value(old_bytes);
        }
        let Some(before) = before else { return result };
        let fits =
            self.try_encode().and_then(|()| self.check_value(old_bytes, self.value.as_ref()));
        if fits.is_err() {
            self.roll_back(before);
        }
        fits.and(result)
    }

    /// Executes a part of a command with several keys. `args` begin with this key.
    fn call<const N: usize>(
        &mut self,
        name: &str,
        args: [&Bytes; N],
    ) -> Result<Reply, CommandError> {
        let spec = CommandSpec::find(name.as_bytes()).expect("it is in the table");
        self.execute(&Command::with_args(spec, args.map(Bytes::clone)))
    }

    /// Replaces the value and its expiry, for a command with several keys.
    fn store(&mut self, value: Option<Value>) -> Result<(), CommandError> {
        self.check_value(self.stored_bytes(), value.as_ref())?;
        if value.is_some() || self.value.is_some() {
            self.record_replacement(value.as_ref());
            self.replace(value);
        }
        Ok(())
    }

    pub(crate) const fn exists(&self) -> bool {
        self.value.is_some()
    }

    /// The approximate size of the value, with the changes that are not encoded yet.
    pub(crate) fn size_bytes(&self) -> usize {
        self.stored_bytes() + self.reserved_bytes
    }

    /// Whether a write may have to be undone, because its result turns out to be too large. The checkpoint for that takes time in
    /// proportion to the value.
    fn may_overflow(&mut self, command: &Command) -> Result<bool, CommandError> {
        let spec = command.spec();
        Ok(match (spec.family(), spec.name()) {
            // These check the size before they edit the string.
            (_, "append" | "setrange" | "setbit" | "bitfield") => false,
            (_, "pfadd") => self.max_value_bytes < hyperloglog::MAX_BYTES,
            (Family::Key, _) => spec.may_create,
            (Family::String, _) => true,
            _ => !self.reserve(command)?,
        })
    }

    /// Checks the size of a new value. That of a root is not limited by the setting.
    fn check_value(&self, old_bytes: usize, new: Option<&Value>) -> Result<(), CommandError> {
        self.check_growth(old_bytes, new.filter(|it| !it.is_root()).map_or(0, |it| it.bytes.len()))
    }

    /// A value from before the limit was lowered can still be edited, unless it grows.
    fn check_growth(&self, old_bytes: usize, new_bytes: usize) -> Result<(), CommandError> {
        if new_bytes > self.max_value_bytes.max(old_bytes) {
            Err(CommandError::SizeLimit(Reply::value_too_large(new_bytes, self.max_value_bytes)))
        } else {
            Ok(())
        }
    }

    fn checkpoint(&mut self) -> Checkpoint {
        let value = self.encoded().cloned();
        Checkpoint { value, is_changed: self.is_changed, is_deleted_again: self.is_deleted_again }
    }

    fn roll_back(&mut self, to: Checkpoint) {
        self.replace(to.value);
        self.is_changed = to.is_changed;
        self.is_deleted_again = to.is_deleted_again;
    }

    fn stored_bytes(&self) -> usize {
        self.value.as_ref().map_or(0, |value| value.bytes.len())
    }

    pub(crate) fn into_change(mut self) -> Change {
        self.encoded();
        if self.is_changed {
            self.value.map_or(Change::Delete, Change::Put)
        } else if self.is_deleted_again {
            Change::DeleteAgain
        } else {
            Change::Keep
        }
    }

    /// The bytes of the value, if it exists and has the expected type.
    fn bytes(&self, expected: ValueType) -> Result<Option<Bytes>, CommandError> {
        match &self.value {
            Some(value) if value.value_type() != expected => Err(error::WRONG_TYPE.into()),
            value => Ok(value.as_ref().map(|value| value.bytes.clone())),
        }
    }

    fn replace(&mut self, value: Option<Value>) {
        self.value = value;
        self.is_changed = true;
        self.decoded = None;
        self.has_stale_bytes = false;
    }

    /// Deletes the key, and returns whether it had a value.
    fn delete(&mut self) -> bool {
        let exists = self.exists();
        if exists {
            self.replace(None);
        } else {
            self.is_deleted_again = true;
        }
        exists
    }

    fn expires_ms(&self) -> Option<u64> {
        self.value.as_ref()?.expires_ms
    }

    /// Sets the expiry of the existing value. A time that is not in the future deletes it.
    fn expire_at(&mut self, at_ms: i64) {
        let at_ms = u64::try_from(at_ms).unwrap_or(0).min(MAX_EXPIRY_MS);
        match &mut self.value {
            Some(value) if at_ms > self.now_ms => {
                (value.expires_ms, self.is_changed) = (Some(at_ms), true)
            }
            _ => self.replace(None),
        }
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
    pub(crate) fn random(&mut self) -> u64 {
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

/// Parses one of two options, and returns whether it is the second.
fn either(arg: &[u8], options: [&str; 2]) -> Result<bool, CommandError> {
    options
        .iter()
        .position(|it| it.as_bytes().eq_ignore_ascii_case(arg))
        .map(|index| index == 1)
        .ok_or(error::SYNTAX.into())
}
