//! Anti-entropy: compares token ranges between two replicas and finds the records to transfer.
//!
//! Replicas diverge when a hint expires, a disk is replaced or a message is lost. Anti-entropy
//! finds and repairs the differences in the background (Dynamo §4.7).
//!
//! A [`SketchExchange`] runs between this node and one peer over the [`Ranges`] that both own. It
//! compares a digest of each bucket (a fixed slice of the token space), fetches [`Sketch`]es of the
//! buckets that differ, and then transfers the differing records in both directions. Its cost is
//! proportional to the number of differences.
//!
//! If there are too many differences to decode the sketches, an [`Exchange`] compares digests of
//! successively smaller token ranges (spans), and then lists their records. [`Rounds`] schedules
//! the exchanges and keeps statistics.
//!
//! These types are pure state machines: the caller (the driver) sends the requests to the two
//! replicas and reports the responses. An exchange only merges records, so it is safe to interrupt
//! and retry at any point.
//!
//! This example runs the simpler kind of exchange, which compares digests and listings:
//!
//! ```
//! use quorate_antientropy::{Exchange, ExchangeAction, ExchangeEvent, Limits, Listing, Ranges};
//! use quorate_record::Digest;
//!
//! // The other replica has a newer record at token 7. Stamps here are plain numbers.
//! let (local, remote) = (vec![(7_u64, 1_u32)], vec![(7_u64, 2_u32)]);
//! let digest = |items: &[(u64, u32)]| {
//!     let mut digest = Digest::default();
//!     items.iter().for_each(|(token, stamp)| digest.add(token ^ u64::from(*stamp)));
//!     digest
//! };
//!
//! let ranges = Ranges::new([0..=99]);
//! let mut exchange = Exchange::start(ranges, Limits::default(), 0);
//! let mut pulled = Vec::new();
//! while let Some(action) = exchange.poll_action() {
//!     let event = match action {
//!         // A real driver gets the digests of `ranges.within(&span)` from both replicas.
//!         ExchangeAction::Digests { spans } => ExchangeEvent::Digests {
//!             local: spans.iter().map(|_| digest(&local)).collect(),
//!             remote: spans.iter().map(|_| digest(&remote)).collect(),
//!         },
//!         ExchangeAction::List { .. } => ExchangeEvent::Listed {
//!             local: Listing { items: local.clone(), complete: true },
//!             remote: Listing { items: remote.clone(), complete: true },
//!         },
//!         ExchangeAction::Pull { tokens } => {
//!             pulled.extend(tokens);
//!             ExchangeEvent::Pulled { records: 1, left: 0 }
//!         }
//!         ExchangeAction::Push { .. } => unreachable!("no local record is newer"),
//!         ExchangeAction::Overview { .. } | ExchangeAction::Sketches { .. } => {
//!             unreachable!("only a `SketchExchange` requests those")
//!         }
//!         ExchangeAction::Done(summary) => {
//!             assert_eq!((summary.pulled, summary.pushed), (1, 0));
//!             break;
//!         }
//!     };
//!     exchange.handle(event);
//! }
//! assert_eq!(pulled, [7]);
//! ```

mod buckets;
mod difference;
mod exchange;
mod ranges;
mod rounds;
mod sketch_exchange;

pub use quorate_record::{Cell, Difference, Sketch, Symbol};

pub use buckets::{BUCKETS, bucket_of, bucket_span, short_digest};
pub use difference::Listing;
pub use exchange::{
    Exchange, ExchangeAction, ExchangeEvent, ExchangeOutcome, Limits, MAX_SPANS, Summary,
};
pub use ranges::Ranges;
pub use rounds::{ExchangeReport, Rounds, RoundsStats};
pub use sketch_exchange::{
    Differing, GroupSketch, MAX_GROUPS, Overview, SKETCH_CELLS, SketchExchange,
};

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
