//! Keeps a collection or a HyperLogLog decoded from one command of an operation to the next, and encodes it once at the end.

use std::any::Any;

use bytes::Bytes;

use super::{KeyState, hyperloglog::REGISTERS};
use crate::{
    Command, Reply, Value, ValueType,
    collection::{Collection, MAX_COLLECTION_BYTES, element_count},
    error::CommandError,
};

/// The most that an argument adds to a collection beyond its own bytes: a length with a score or a 64-bit sum.
const ELEMENT_BYTES: usize = 24;
/// The memory of a decoded element of a sorted set. Other types need less.
const DECODED_ELEMENT_BYTES: usize = 96;
/// The longest text of an 80-bit float.
const FLOAT_BYTES: usize = 5 << 10;

/// A collection of any type, or a HyperLogLog.
pub(super) trait Decoded: Any {
    fn value_type(&self) -> ValueType;
    fn has_elements(&self) -> bool;
    fn to_bytes(&self) -> Result<Bytes, CommandError>;
}

impl<C: Collection> Decoded for C {
    fn value_type(&self) -> ValueType {
        C::TYPE
    }

    fn has_elements(&self) -> bool {
        self.len() > 0
    }

    fn to_bytes(&self) -> Result<Bytes, CommandError> {
        self.encode()
    }
}

impl KeyState {
    /// The key's collection, which is empty if the key is absent. Call [`commit`](Self::commit) after changing it.
    pub(super) fn load<C: Collection>(&mut self) -> Result<&mut C, CommandError> {
        self.load_with(|state| {
            Ok(state.bytes(C::TYPE)?.map(C::decode).transpose()?.unwrap_or_default())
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

    /// About the most that the value takes once it is decoded.
    pub(crate) fn decoded_bytes(&self) -> usize {
        let Some(value) = &self.value else { return 0 };
        match element_count(value) as usize + self.reserved_bytes / ELEMENT_BYTES {
            0 if self.decoded.is_some() || value.bytes.starts_with(b"HYLL") => REGISTERS,
            count => count.min(MAX_COLLECTION_BYTES) * DECODED_ELEMENT_BYTES,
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
        (self.is_changed, self.has_stale_bytes) = (true, true);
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
        let bytes = (result.len() > 0).then(|| result.encode()).transpose()?;
        self.store(bytes.map(|bytes| Value::new(bytes, C::TYPE.media_type(), None)))?;
        Ok(Reply::count(result.len()))
    }

    /// Counts the most that a write can add. Returns whether the collection then certainly fits, so that it need not be encoded yet.
    pub(super) fn reserve(&mut self, command: &Command) -> bool {
        self.reserved_bytes +=
            command.args().iter().skip(1).map(|arg| arg.len() + ELEMENT_BYTES).sum::<usize>();
        self.reserved_bytes +=
            if command.spec().name() == "hincrbyfloat" { FLOAT_BYTES } else { 0 };
        self.stored_bytes() + self.reserved_bytes <= MAX_COLLECTION_BYTES.min(self.max_value_bytes)
    }

    /// Brings the bytes of the value up to date.
    pub(super) fn try_encode(&mut self) -> Result<(), CommandError> {
        if let (true, Some(value), Some(decoded)) =
            (self.has_stale_bytes, &mut self.value, &self.decoded)
        {
            value.bytes = decoded.to_bytes()?;
        }
        (self.has_stale_bytes, self.reserved_bytes) = (false, 0);
        Ok(())
    }

    /// The value with current bytes, between two writes.
    pub(super) fn encoded(&mut self) -> Option<&Value> {
        self.try_encode().expect("room for the changes was reserved");
        self.value.as_ref()
    }
}
