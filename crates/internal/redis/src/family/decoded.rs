//! Keeps a collection or a HyperLogLog decoded from one command of an operation to the next, and encodes it once at the end.

use std::any::Any;

use bytes::Bytes;
use quorate_tree::{MAX_ELEMENT_BYTES, Reader};

use super::{KeyState, hyperloglog::REGISTERS};
use crate::{
    Command, Family, Reply, Value, ValueType,
    collection::{Collection, Form, MAX_COLLECTION_BYTES, ROOT_EXCEEDS_SETTING, element_count},
    error::CommandError,
};

/// The most that an argument adds to a flat collection beyond its own bytes: a length with a score or a 64-bit sum.
const ELEMENT_BYTES: usize = 24;
/// The memory of a decoded element of a sorted set, besides its member. Other types need less.
const DECODED_ELEMENT_BYTES: usize = 96;
/// The longest text of an 80-bit float.
const FLOAT_BYTES: usize = 5 << 10;

/// A collection of any type, or a HyperLogLog.
pub(super) trait Decoded: Any {
    fn value_type(&self) -> ValueType;
    /// Whether its key exists.
    fn has_elements(&self) -> bool;
    /// The approximate size as a root; 0 if the type has none.
    fn root_bytes(&self) -> usize;
    /// `form` is `None` for a root, which stays one.
    fn to_bytes(&self, form: Option<Form>) -> Result<Bytes, CommandError>;
}

impl<C: Collection> Decoded for C {
    fn value_type(&self) -> ValueType {
        C::TYPE
    }

    fn has_elements(&self) -> bool {
        C::MAY_BE_EMPTY || !self.is_empty()
    }

    fn root_bytes(&self) -> usize {
        quorate_tree::Collection::root_bytes(self)
    }

    fn to_bytes(&self, form: Option<Form>) -> Result<Bytes, CommandError> {
        form.map_or_else(|| Ok(self.encode()), |form| self.encode_as(form))
    }
}

impl KeyState {
    /// The key's collection, which is empty if the key is absent. Call [`commit`](Self::commit) after changing it.
    pub(super) fn load<C: Collection>(&mut self) -> Result<&mut C, CommandError> {
        self.load_with(|state| {
            let decoded = state.bytes(C::TYPE)?.map(|bytes| C::decode(&bytes, state.reader()));
            Ok(decoded.transpose()?.unwrap_or_default())
        })
    }

    /// The key's value, decoded as `D`. `decode` runs only if no earlier command has decoded it as that type.
    pub(super) fn load_with<D: Decoded>(
        &mut self,
        decode: impl FnOnce(&mut Self) -> Result<D, CommandError>,
    ) -> Result<&mut D, CommandError> {
        if self.decoded.as_deref().is_none_or(|it| !(it as &dyn Any).is::<D>()) {
            self.decoded = Some(Box::new(decode(self)?));
        }
        let decoded: &mut dyn Any = self.decoded.as_deref_mut().expect("it was just decoded");
        Ok(decoded.downcast_mut().expect("it has this type"))
    }

    pub(super) fn reader(&self) -> Option<&Reader> {
        self.paging.as_ref().map(|it| &it.reader)
    }

    pub(super) fn form(&self) -> Form {
        let threshold = self.paging.as_ref().and_then(|it| it.threshold);
        Form {
            threshold,
            max_value_bytes: self.max_value_bytes,
            max_root_bytes: self.limits.root_bytes(),
        }
    }

    pub(super) fn is_root(&self) -> bool {
        self.value.as_ref().is_some_and(Value::is_root)
    }

    /// About the most that the value takes once it is decoded.
    pub(crate) fn decoded_bytes(&self) -> usize {
        let Some(value) = &self.value else { return 0 };
        let stored_count = if value.is_root() {
            value.bytes.len() / ELEMENT_BYTES
        } else {
            (element_count(value) as usize).min(MAX_COLLECTION_BYTES)
        };
        match stored_count + self.reserved_elements {
            0 if self.decoded.is_some() || value.bytes.starts_with(b"HYLL") => REGISTERS,
            count => count * DECODED_ELEMENT_BYTES + self.size_bytes(),
        }
    }

    /// Keeps only the encoded value.
    pub(crate) fn unload(&mut self) {
        self.encoded();
        self.decoded = None;
    }

    /// Makes the loaded collection the key's value, and keeps the expiry. An empty collection deletes the key.
    pub(super) fn commit(&mut self) {
        let Some(decoded) = self.decoded.as_ref().filter(|it| it.has_elements()) else {
            return self.replace(None);
        };
        self.value.get_or_insert_with(|| {
            Value::new(Bytes::new(), decoded.value_type().media_type(), None)
        });
        self.is_changed = true;
        self.has_stale_bytes = true;
    }

    /// Commits the loaded collection if `count` elements have changed, and replies with that number.
    pub(super) fn commit_count(&mut self, count: usize) -> Reply {
        if count > 0 {
            self.commit();
        }
        Reply::count(count)
    }

    /// Replaces any value and its expiry with the result of a `STORE` command, and replies with its size.
    pub(super) fn overwrite<C: Collection>(&mut self, result: &C) -> Result<Reply, CommandError> {
        self.store((!result.is_empty()).then(|| result.to_value(self.form())).transpose()?)?;
        Ok(Reply::count(result.len()))
    }

    /// Counts the most that a write can add. Returns whether the collection can then certainly be encoded, so that this can wait.
    pub(super) fn reserve(&mut self, command: &Command) -> Result<bool, CommandError> {
        let may_be_root = self.form().threshold.is_some() || self.is_root();
        if may_be_root && command.may_grow() {
            self.check_room_in_root(command)?;
        }
        self.reserved_elements += command.args().len() - 1;
        self.reserved_bytes +=
            command.args().iter().skip(1).map(|arg| arg.len() + ELEMENT_BYTES).sum::<usize>();
        self.reserved_bytes +=
            if command.spec().name() == "hincrbyfloat" { FLOAT_BYTES } else { 0 };
        // The arguments do not bound what a consumer group adds.
        let is_bounded = command.spec().family() != Family::Stream;
        Ok(may_be_root
            || is_bounded && self.size_bytes() <= MAX_COLLECTION_BYTES.min(self.max_value_bytes))
    }

    /// Checks the elements that a command may add. The exact size of the root is checked once, when the operation ends.
    fn check_room_in_root(&self, command: &Command) -> Result<(), CommandError> {
        let args_per_element = if command.spec().family() == Family::Hash { 2 } else { 1 };
        let elements = command.args()[2..].chunks(args_per_element);
        let largest = elements.map(|it| it.iter().map(Bytes::len).sum()).max().unwrap_or(0);
        if largest > MAX_ELEMENT_BYTES.min(self.max_value_bytes) {
            self.check_large_element(command, largest)?;
        }
        if self.decoded.as_ref().is_some_and(|it| it.root_bytes() > self.limits.root_bytes()) {
            Err(CommandError::SizeLimit(ROOT_EXCEEDS_SETTING))
        } else {
            Ok(())
        }
    }

    #[cold]
    fn check_large_element(&self, command: &Command, bytes: usize) -> Result<(), CommandError> {
        // A hash value may be as large as a string, so its field does not count.
        let longest = command.args()[2..].iter().map(Bytes::len).max().unwrap_or(0);
        self.check_growth(
            0,
            if self.max_value_bytes < MAX_ELEMENT_BYTES { bytes } else { longest },
        )?;
        let value_type = match command.spec().family() {
            Family::Hash => ValueType::Hash,
            Family::SortedSet => ValueType::SortedSet,
            Family::Stream => ValueType::Stream,
            _ => ValueType::List,
        };
        self.form().check_element(value_type, bytes)
    }

    /// Brings the bytes of the value up to date.
    pub(super) fn try_encode(&mut self) -> Result<(), CommandError> {
        if self.has_stale_bytes {
            let form = (!self.is_root()).then(|| self.form());
            if let (Some(value), Some(decoded)) = (&mut self.value, &self.decoded) {
                value.bytes = decoded.to_bytes(form)?;
            }
        }
        self.has_stale_bytes = false;
        self.reserved_bytes = 0;
        self.reserved_elements = 0;
        Ok(())
    }

    /// The value with current bytes, between two writes.
    pub(super) fn encoded(&mut self) -> Option<&Value> {
        self.try_encode().expect("room for the changes was reserved");
        self.value.as_ref()
    }
}
