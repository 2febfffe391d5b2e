//! Reads and replaces one field of a flat hash. Decoding the hash for that would take longer than the rest of the command.

use std::ops::Range;

use bytes::Bytes;

use super::flat::{
    HEADER_BYTES, LENGTH_BYTES, MAX_COLLECTION_BYTES, VERSION, read_string, write_string,
};

/// A field of an encoded hash, found without decoding the others.
pub(crate) struct EncodedField<'a> {
    hash: &'a [u8],
    count: u32,
    name: &'a [u8],
    /// The position of its value, if the field exists.
    value: Option<Range<usize>>,
}

impl<'a> EncodedField<'a> {
    /// Returns `None` if the hash is malformed, or has this field twice.
    pub(crate) fn find(hash: &'a [u8], name: &'a [u8]) -> Option<Self> {
        let (&[VERSION, ref count @ ..], mut rest) = hash.split_first_chunk::<HEADER_BYTES>()?
        else {
            return None;
        };
        let count = u32::from_le_bytes(*count);
        let mut value = None;
        for _ in 0..count {
            let field = read_string(&mut rest)?;
            let bytes = read_string(&mut rest)?;
            let end = hash.len() - rest.len();
            // Names often share their start.
            if field.last() == name.last()
                && field == name
                && value.replace(end - bytes.len()..end).is_some()
            {
                return None;
            }
        }
        (count > 0 && rest.is_empty() && hash.len() <= MAX_COLLECTION_BYTES).then_some(Self {
            hash,
            count,
            name,
            value,
        })
    }

    pub(crate) fn value(&self) -> Option<&'a [u8]> {
        self.value.clone().map(|range| &self.hash[range])
    }

    /// The size of the hash with another value for this field.
    pub(crate) fn replaced_bytes(&self, value: &[u8]) -> usize {
        match &self.value {
            Some(old) => self.hash.len() - old.len() + value.len(),
            None => self.hash.len() + 2 * LENGTH_BYTES + self.name.len() + value.len(),
        }
    }

    /// Encodes the hash with another value for this field. The result must fit in the flat form.
    pub(crate) fn replaced(&self, value: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(self.replaced_bytes(value));
        if let Some(old) = &self.value {
            out.extend(&self.hash[..old.start - LENGTH_BYTES]);
            write_string(value, &mut out);
            out.extend(&self.hash[old.end..]);
        } else {
            out.extend(self.hash);
            out[1..HEADER_BYTES].copy_from_slice(&(self.count + 1).to_le_bytes());
            write_string(self.name, &mut out);
            write_string(value, &mut out);
        }
        out.into()
    }
}
