//! The data model of a leaderless replicated store: keys, records, versions, a hybrid logical
//! clock, and merging by last write wins or by sibling sets.
//!
//! Use this crate alone to version and merge values in a replication protocol of your own. It does no I/O and reads no clock. To store
//! records, add `quorate-storage`.
//!
//! | Start with | To |
//! |---|---|
//! | [`Key`], [`Record`] | Hold a value or a tombstone, and [merge](Record::merge) two of them |
//! | [`HybridClock`] | Issue [`Version`]s |
//! | [`SiblingSet`], [`CausalContext`] | Keep concurrent values |
//! | [`Digest`], [`Sketch`] | Find out whether and where two replicas differ |
//!
//! # Overview
//!
//! A [`Record`] is one version of a key: either a value or a tombstone. The records of a key are
//! totally ordered, and merging two records keeps the greater one. Replicas that have received the
//! same writes therefore hold the same bytes, whatever the order of arrival (a join semilattice;
//! Shapiro et al., "Conflict-free Replicated Data Types", 2011).
//!
//! A [`SiblingSet`] keeps concurrent values instead of choosing one. It is stored as a record too,
//! and merges with ordinary records.
//!
//! Versions are issued by a [`HybridClock`] (Kulkarni et al., "Logical Physical Clocks", 2014),
//! which never goes backward, even across restarts.
//!
//! Replicas can compare sets of records without transferring them. Equal [`Digest`]s indicate equal
//! sets. Subtracting two [`Sketch`]es and [decoding](Sketch::decode) the result identifies the
//! records that differ.
//!
//! ```
//! use quorate_record::{HybridClock, Key, NodeId, Record, Timestamp, Writer};
//!
//! let writer = Writer { node: NodeId::new("n1")?, incarnation: 1 };
//! let mut clock = HybridClock::new(writer, Timestamp::ZERO, 10_000);
//!
//! let wall_ms = 1_700_000_000_000;
//! let ceiling = clock.reservation_due(wall_ms).expect("nothing is reserved yet");
//! clock.reserved(ceiling); // once the ceiling is on disk
//!
//! let key = Key::new("cat")?;
//! let live = Record::live(clock.issue(wall_ms)?, "meow");
//! let deleted = Record::tombstone(clock.issue(wall_ms)?);
//! assert_eq!(live.clone().merge(deleted.clone()), deleted);
//!
//! let mut bytes = Vec::new();
//! quorate_record::encode_record(&key, &live, &mut bytes);
//! assert_eq!(quorate_record::decode_record(&bytes.into())?, (key, live));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod attributes;
mod clock;
mod codec;
mod delta;
mod digest;
mod fields;
mod head;
mod hint;
mod integer;
mod key;
mod large;
mod lock;
mod media_type;
mod node_id;
mod record;
mod repeated_delete;
mod results;
mod sharing;
mod siblings;
mod sketch;
mod stripped;
mod version;
mod view;

pub use attributes::{
    Attributes, MAX_ATTRIBUTE_BYTES, MAX_EXPIRY_MS, MAX_REPLACED, max_value_bytes,
};
pub use clock::{ClockError, HybridClock};
pub use codec::{
    DecodeError, MAX_ENCODED_BYTES, decode_hint, decode_record, decode_record_view, decode_version,
    encode_hint, encode_record, encode_version, encode_version_with_length,
};
pub use digest::Digest;
pub use head::{MAX_HEAD_BYTES, RecordHead, decode_record_head};
pub use hint::{Hint, HintKind, HintPlace, HintSummary, HintsFound, HintsHeld};
pub use integer::parse_integer;
pub use key::{Key, KeyError, MAX_KEY_BYTES, RESERVED_PREFIX};
pub use media_type::{MAX_MEDIA_TYPE_BYTES, MediaType};
pub use node_id::{MAX_NODE_ID_BYTES, NodeId, NodeIdError};
pub use record::{MAX_VALUE_BYTES, Record, Stamp};
pub use siblings::{CausalContext, ContextError, MAX_SIBLINGS, Sibling, SiblingSet};
pub use sketch::{Cell, Difference, Sketch, Symbol};
pub use version::{Timestamp, Version, VersionError, Writer};
pub use view::RecordView;

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Items for the other Quorate crates. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        delta::{Delta, MAX_PIECES, Piece},
        fields::{
            put_length, put_list, put_option, put_sized, put_text, read_length, read_list,
            read_sized, with_code,
        },
        head::{FormatByte, decode_head_and_format},
        large::{
            MAX_LARGE_ENCODED_BYTES, is_storable, max_large_value_bytes, max_stored_value_bytes,
        },
        lock::{JournalId, Lock, LockHolder},
        record::MAX_LARGE_VALUE_BYTES,
        results::MAX_RESULTS_BYTES,
        sharing::share_or_copy,
        stripped::STRIPPED_EXPIRY_MS,
    };
}
