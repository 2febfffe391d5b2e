//! The form of a sibling set in a record.
//!
//! The record looks like a value with attributes, whose client-visible version is that of the
//! newest sibling. Listings and polls can therefore treat it like any other record.

use super::{
    SiblingSet,
    history::{History, take_version},
};
use crate::{
    Attributes, Record, Version,
    attributes::TIME_BITS,
    encode_version_with_length,
    lock::{LOCKED, LOCKED_EMPTY_SET, LOCKED_SET, Lock},
};

/// The flags in [`Record::expires_ms`] of a set with values. The top bit announces attributes.
const SET: u64 = 0xc000 << 48;
/// The flags of a set without values, which counts as a tombstone.
const EMPTY_SET: u64 = 0xe000 << 48;

pub(super) const fn is_set(version: Version, expires_ms: Option<u64>) -> bool {
    let Some(bits) = expires_ms else { return false };
    matches!(bits & !TIME_BITS, SET | EMPTY_SET | LOCKED_SET | LOCKED_EMPTY_SET) && version.is_dot()
}

pub(crate) const fn is_empty_set(version: Version, expires_ms: Option<u64>) -> bool {
    matches!(expires_ms, Some(EMPTY_SET)) && version.is_dot()
}

pub(super) fn encode(set: &SiblingSet) -> Record {
    let SiblingSet { version, history, rewrite, values, lock } = set;
    let value_bytes: usize = values.iter().flat_map(|it| &it.value).map(|it| it.len()).sum();
    let mut bytes =
        Vec::with_capacity(value_bytes + 40 * (2 + history.latest.len() + values.len()));
    // A lock raises the version, which must not look like a change of an absent key.
    let name = values.iter().map(Record::name).max().or(lock.map(|_| history.greatest()));
    let over = Vec::from_iter(*rewrite);
    Attributes { name, over, ..Attributes::default() }.encode(&mut bytes);
    lock.iter().for_each(|lock| lock.encode(&mut bytes));
    history.encode(&mut bytes);
    for Record { version, expires_ms, value } in values {
        encode_version_with_length(version, &mut bytes);
        bytes.push(u8::from(expires_ms.is_some()));
        bytes.extend(expires_ms.iter().flat_map(|bits| bits.to_le_bytes()));
        let value = value.as_deref().unwrap_or_default();
        bytes.extend(u32::try_from(value.len()).expect("values are below 4 GiB").to_le_bytes());
        bytes.extend_from_slice(value);
    }
    // The record as a whole expires with the last of its values.
    let last_expiry = values.iter().try_fold(0, |last, it| Some(it.expiry_ms()?.max(last)));
    let bits = match last_expiry {
        _ if values.is_empty() => EMPTY_SET,
        Some(expiry_ms) => SET | expiry_ms.clamp(1, TIME_BITS),
        None => SET,
    };
    let bits = if lock.is_some() { bits | LOCKED } else { bits };
    Record { version: version.to_dot(), expires_ms: Some(bits), value: Some(bytes.into()) }
}

/// Returns `None` if the record is not a well-formed set. Its values share memory with the record.
pub(crate) fn decode(record: &Record) -> Option<SiblingSet> {
    let bytes = record.value.as_ref().filter(|_| record.is_sibling_set())?;
    let (attributes, attribute_bytes) = Attributes::decode(bytes)?;
    let mut input = &bytes[attribute_bytes..];
    let rewrite = attributes.over.first().copied();
    let lock = if record.is_locked() { Some(Lock::decode(&mut input)?) } else { None };
    let history = History::decode(&mut input)?;
    let mut values: Vec<Record> = Vec::new();
    while !input.is_empty() {
        let version = take_version(&mut input)?;
        let expires_ms = match input.split_off_first()? {
            0 => None,
            1 => Some(u64::from_le_bytes(take(&mut input)?)),
            _ => return None,
        };
        let len = usize::try_from(u32::from_le_bytes(take(&mut input)?)).ok()?;
        let value = Some(bytes.slice_ref(input.split_off(..len)?));
        let is_next = values.last().is_none_or(|last| last.version < version);
        if !is_next || is_set(version, expires_ms) {
            return None;
        }
        values.push(Record { version, expires_ms, value });
    }
    let set = SiblingSet { version: record.version, history, rewrite, values, lock };
    let is_valid = set.history.greatest() <= set.version
        && rewrite.is_none_or(|it| set.history.base < it && it < set.version)
        && set.values.iter().all(|value| set.covers_version(value.version));
    is_valid.then_some(set)
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    input.split_off(..N)?.try_into().ok()
}
