//! Expired values without their contents.
//!
//! An expired value must hide older versions until it is purged, which can take days while a node is down. Its stamp is enough for
//! that. A stripped record has the content hash of the original in place of the value, so replicas with either form are equal.

use crate::{Attributes, Record, attributes::TIME_BITS};

/// The flags in [`Record::expires_ms`]. The top bit announces attributes.
const STRIPPED: u64 = 0x8800 << 48;

/// The expiry that a stripped record reports. No clock can make it look alive.
pub const STRIPPED_EXPIRY_MS: u64 = 1;

pub(crate) const fn is_stripped(expires_ms: Option<u64>) -> bool {
    matches!(expires_ms, Some(bits) if bits & !TIME_BITS == STRIPPED)
}

/// The content hash of the original, if this is a stripped record.
pub(crate) fn original_hash(value: Option<&[u8]>, expires_ms: Option<u64>) -> Option<u64> {
    let hash = value.filter(|_| is_stripped(expires_ms))?.last_chunk()?;
    Some(u64::from_le_bytes(*hash))
}

impl Record {
    /// Removes the contents of a value that has expired by `at_ms`, and keeps its [stamp](Self::stamp). That time must have passed
    /// on every node. Sibling sets stay as they are, because they are merged by their contents.
    #[doc(hidden)]
    pub fn strip_if_expired(&mut self, at_ms: u64) {
        let Some(expiry_ms) = self.expiry_ms().filter(|ms| *ms <= at_ms.min(TIME_BITS)) else {
            return;
        };
        if self.version.is_dot() || is_stripped(self.expires_ms) {
            return;
        }
        let mut bytes = Vec::new();
        Attributes { name: self.attributes().name, ..Attributes::default() }.encode(&mut bytes);
        bytes.extend(self.content_hash().to_le_bytes());
        self.expires_ms = Some(STRIPPED | expiry_ms.max(STRIPPED_EXPIRY_MS));
        self.value = Some(bytes.into());
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        Key, NodeId, Timestamp, Version, Writer, decode_record_head, decode_record_view,
        encode_record,
    };

    use super::*;

    fn version(ms: u64) -> Version {
        Version {
            timestamp: Timestamp::from_wall_ms(ms),
            writer: Writer { node: NodeId::new("n1").unwrap(), incarnation: 1 },
        }
    }

    #[test]
    fn a_stripped_record_keeps_its_stamp_and_name_and_stays_expired() {
        let attributes = Attributes { name: Some(version(3)), ..Attributes::default() };
        let plain = Record { expires_ms: Some(50), ..Record::live(version(5), vec![7; 1_000]) };
        for full in [
            plain.clone(),
            plain.clone().with_attributes(&attributes),
            plain.with_results(&attributes, b"results"),
        ] {
            let mut record = full.clone();
            record.strip_if_expired(49);
            assert_eq!(record, full);

            record.strip_if_expired(50);
            assert_eq!((record.stamp(), record.name()), (full.stamp(), full.name()));
            assert!(record.has_expired(1));

            let mut bytes = Vec::new();
            encode_record(&Key::new("k").unwrap(), &record, &mut bytes);
            assert!(bytes.len() < 80);
            assert_eq!(decode_record_view(&bytes).unwrap().stamp(), full.stamp());
            assert_eq!(
                decode_record_head(&bytes).unwrap().expiry_ms,
                Some(50),
                "watches report it"
            );
        }
    }
}
