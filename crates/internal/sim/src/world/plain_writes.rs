//! Records the ordinary writes to keys that also have siblings. Clients do not learn all versions of such a write.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_node::{Envelope, Output, PeerMessage, PeerRequest, StoreOp};
use quorate_record::{Hint, Key, Version};

use super::World;
use crate::actors::carts::is_cart;

/// An ordinary record that a coordinator has sent.
#[derive(Debug)]
pub(crate) struct PlainWrite {
    pub(crate) at_us: u64,
    /// The value and its client-visible version; `None` for a tombstone.
    pub(crate) value: Option<(Bytes, Version)>,
}

impl World {
    pub(super) fn note_plain_write(&mut self, output: &Output) {
        let (key, record) = match output {
            Output::Store {
                op:
                    StoreOp::Write { key, record, .. }
                    | StoreOp::PersistHint { hint: Hint { key, record, .. } },
                ..
            }
            | Output::Send {
                envelope:
                    Envelope {
                        message:
                            PeerMessage::Request {
                                body:
                                    PeerRequest::Put { key, record, .. }
                                    | PeerRequest::PutAndPromise { key, record, .. },
                                ..
                            },
                        ..
                    },
                ..
            } if is_cart(key) && !record.is_sibling_set() => (key, record),
            _ => return,
        };
        let written = record.clone().as_written();
        let value = written.value.map(|value| (value, written.version));
        let writes = self.plain_writes.entry(key.clone()).or_default();
        writes.entry(record.version).or_insert(PlainWrite { at_us: self.now_us, value });
    }

    /// The ordinary records that coordinators have sent for a key, by version.
    pub(crate) fn plain_writes(&self, key: &Key) -> &BTreeMap<Version, PlainWrite> {
        static NONE: BTreeMap<Version, PlainWrite> = BTreeMap::new();
        self.plain_writes.get(key).unwrap_or(&NONE)
    }
}
