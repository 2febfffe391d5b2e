//! Hinted handoff as a pure state machine.
//!
//! Use this crate alone to add hinted handoff to a replicated store that has its own network and storage. `HintLog` in `quorate-storage`
//! is a durable queue that fits it. A Quorate node already includes both.
//!
//! | Start with | To |
//! |---|---|
//! | [`HintBook`], [`HintOptions`] | [Offer](HintBook::offer) hints, and report that their target [is up](HintBook::target_up) |
//! | [`HintAction`] | See what your code must store, send or delete |
//! | [`HintStats`] | Monitor the backlog |
//!
//! # Overview
//!
//! When a replica is unreachable, another node stores the write as a *hint* and delivers it once
//! the replica is back (Dynamo §4.6). A [`HintBook`] manages the hints of one node. It does no I/O
//! and reads no clock. Instead it emits [`HintAction`]s, which the caller (the *driver*) executes
//! in order against a durable hint queue and the network.
//!
//! [Required](quorate_record::HintKind::REQUIRED) hints may have counted toward a write quorum and
//! are never dropped. [Best-effort](quorate_record::HintKind::BEST_EFFORT) hints have a time to
//! live and may be evicted.
//!
//! The hints themselves are stored in the durable queue. The book keeps only counters and the hints
//! that it is currently processing.
//!
//! ```
//! use std::time::Instant;
//! use quorate_hints::{Handed, HintAction, HintBook, HintOptions, Offer};
//! use quorate_record::{
//!     Hint, HintKind, HintsFound, Key, NodeId, Record, Timestamp, Version, Writer,
//! };
//!
//! let now = Instant::now();
//! let target = NodeId::new("n2")?;
//! let writer = Writer { node: NodeId::new("n1")?, incarnation: 1 };
//! let record = Record::live(Version { timestamp: Timestamp::from_wall_ms(1), writer }, "meow");
//! let key = Key::new("cat")?;
//! let hint =
//!     Hint { target, key: key.clone(), record: record.clone(), kind: HintKind::REQUIRED, added_ms: 1 };
//!
//! let mut book = HintBook::new(HintOptions::default());
//! let offer = book.offer(hint.clone(), now);
//! let Some(HintAction::LookUp { id, .. }) = book.poll_action() else { panic!("no look-up") };
//! book.looked_up(id, Ok(None)); // the queue has no hint for this target and key
//!
//! // The hint may be acknowledged when it is durable.
//! let Some(HintAction::Persist { id, .. }) = book.poll_action() else { panic!("not stored") };
//! let answer = HintAction::Answer { offer, answer: Offer::Keep { id } };
//! assert_eq!(book.poll_action(), Some(answer));
//! book.persisted(id, true, now);
//!
//! // The target is up again.
//! book.target_up(target, now);
//! let Some(HintAction::Read { batch, .. }) = book.poll_action() else { panic!("no batch is read") };
//! book.read(batch, Some(HintsFound { hints: vec![hint], ..HintsFound::default() }), now);
//! let Some(HintAction::Deliver { .. }) = book.poll_action() else { panic!("no delivery") };
//! book.delivered(batch, &[Handed::Taken], now);
//! let version = record.version;
//! assert_eq!(book.poll_action(), Some(HintAction::Forget { target, key, version }));
//! assert_eq!(book.stats(1).count, 0);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod action;
mod book;
mod handoff;
mod options;
mod pair;
mod stats;

pub use action::{DropReason, Handed, HintAction, HintRefusal, Offer};
pub use book::HintBook;
pub use handoff::{
    FIRST_WINDOW, GENTLE_WINDOW, HandoffState, LONGEST_BACKOFF, MAX_BATCH_BYTES, MAX_WINDOW,
    POSTPONED_FOR, SHORTEST_BACKOFF,
};
pub use options::HintOptions;
pub use pair::hint_bytes;
pub use stats::{HintStats, TargetStats};

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
