//! Values for the tests.

use quorate_record::{Key, NodeId, Record, Timestamp, Version, Writer};

const START_MS: u64 = 1_700_000_000_000;

pub(crate) fn id(text: &str) -> NodeId {
    NodeId::new(text).unwrap()
}

pub(crate) fn key(text: &str) -> Key {
    Key::new(text.to_owned()).unwrap()
}

pub(crate) fn version(ms: u64) -> Version {
    let writer = Writer { node: id("n2"), incarnation: 1 };
    Version { timestamp: Timestamp::from_wall_ms(START_MS + ms), writer }
}

pub(crate) fn record(ms: u64) -> Record {
    Record::live(version(ms), "value")
}
