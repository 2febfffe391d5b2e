//! The JSON representations of timestamps, node ids and cursors in a file's header, for `#[serde(with = "text")]`.

use std::collections::BTreeMap;

use quorate_protocol::{HistoryCursor, LogCursor};
use quorate_record::{NodeId, Timestamp};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

/// A type that is converted to [`Form`](Self::Form) for serialization.
pub(crate) trait Stored: Sized {
    type Form: Serialize + for<'a> Deserialize<'a>;

    fn to_form(&self) -> Self::Form;
    fn from_form(form: Self::Form) -> Option<Self>;
}

pub(crate) fn serialize<T: Stored, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
    value.to_form().serialize(to)
}

pub(crate) fn deserialize<'a, T: Stored, D: Deserializer<'a>>(from: D) -> Result<T, D::Error> {
    T::from_form(T::Form::deserialize(from)?).ok_or_else(|| D::Error::custom("invalid field"))
}

/// Hexadecimal, as at the start of a version. Many JSON readers would round a number of this size.
impl Stored for Timestamp {
    type Form = String;

    fn to_form(&self) -> String {
        self.bits().to_form()
    }

    fn from_form(form: String) -> Option<Self> {
        u64::from_form(form).map(Self::from_bits)
    }
}

impl Stored for u64 {
    type Form = String;

    fn to_form(&self) -> String {
        format!("{self:016x}")
    }

    fn from_form(form: String) -> Option<Self> {
        Self::from_str_radix(&form, 16).ok()
    }
}

impl Stored for HistoryCursor {
    type Form = (u64, u64, u32, u32);

    fn to_form(&self) -> Self::Form {
        (self.incarnation, self.mark.seq, self.mark.offset, self.mark.checksum)
    }

    fn from_form((incarnation, seq, offset, checksum): Self::Form) -> Option<Self> {
        Some(Self { incarnation, mark: LogCursor { seq, offset, checksum } })
    }
}

impl<T: Stored> Stored for Option<T> {
    type Form = Option<T::Form>;

    fn to_form(&self) -> Self::Form {
        self.as_ref().map(T::to_form)
    }

    fn from_form(form: Self::Form) -> Option<Self> {
        form.map_or(Some(None), |form| T::from_form(form).map(Some))
    }
}

impl<T: Clone + Serialize + for<'a> Deserialize<'a>> Stored for BTreeMap<NodeId, T> {
    type Form = BTreeMap<String, T>;

    fn to_form(&self) -> Self::Form {
        self.iter().map(|(node, it)| (node.to_string(), it.clone())).collect()
    }

    fn from_form(form: Self::Form) -> Option<Self> {
        form.into_iter().map(|(node, it)| Some((NodeId::new(&node).ok()?, it))).collect()
    }
}
