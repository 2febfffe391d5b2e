//! Checkers of a cluster's guarantees.
//!
//! The checkers do not depend on the code under test. Their input is a [`History`] of requests and responses, the final
//! records of the keys ([`Last`]), and the records of each replica. A checker takes about as long as sorting its input,
//! and returns a list of [`Violation`]s, which is empty if the guarantee holds.
//!
//! | checker | guarantee |
//! |---|---|
//! | [`regular()`] | a strict read returns the latest write acknowledged before it began, or a concurrent one; no read returns a value that was not written or was rejected |
//! | [`atomic()`] | each key is a linearizable register |
//! | [`order()`] | versions increase in the real-time order of acknowledged writes, and no two different records share a version |
//! | [`read_order`] | with blocking read repair, the versions that successive reads return do not decrease |
//! | [`durable()`] | the final record of a key is not older than any acknowledged write |
//! | [`resurrection()`] | deleted values do not reappear |
//! | [`ghosts()`] | an unacknowledged write loses to acknowledged ones that began much later |
//! | [`Monotonic`] | a replica's version of a key does not decrease |
//! | [`converged()`] | at the end of a run, all owners of a key have the same record, and no other node has one |
//! | [`honest()`] | each request gets exactly one response, with a valid receipt |
//!
//! Most guarantees hold only for some operations. The checkers work out for themselves whether quorums intersect. The
//! caller passes a predicate, `claimed`, that returns `false` for operations that have no guarantee for other reasons,
//! for example because a replica lost its disk or a clock was too far off.
//!
//! ```
//! use quorate_record::{Key, NodeId, Timestamp, Version, Writer};
//! use quorate_checkers::{self as check, Call, History, OpOutcome, OpRequest};
//!
//! let [n1, n2] = [NodeId::new("n1")?, NodeId::new("n2")?];
//! let version = Version {
//!     timestamp: Timestamp::from_wall_ms(1_700_000_000_000),
//!     writer: Writer { node: n1, incarnation: 1 },
//! };
//! let request = |call| OpRequest {
//!     key: Key::new("cat").expect("a short key"),
//!     coordinator: n1,
//!     call,
//!     needed: 2,
//!     sloppy: false,
//! };
//!
//! let mut history = History::new(3);
//! let put = history.invoke(request(Call::Put { id: 7 }), 0);
//! history.answer(put, 900, OpOutcome::Acked { version, strict: true, acks: vec![n1, n2] });
//! let get = history.invoke(request(Call::Get), 1_000);
//! history.answer(get, 1_800, OpOutcome::Absent { version: None, strict: true, from: vec![n1, n2] });
//!
//! let violations = check::regular(&history, |_| true);
//! assert_eq!(*violations[0].fault, check::ViolationKind::MissedPut);
//! println!("{}\n{}", violations[0], history.table(&violations[0].ops));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod atomic;
mod converged;
mod durable;
mod earlier;
mod ghosts;
mod history;
mod honest;
mod monotonic;
mod order;
mod origin;
mod random;
mod regular;
mod resurrection;
mod table;
mod violation;

pub use atomic::{atomic, is_rewritten_tombstone};
pub use converged::converged;
pub use durable::{Last, durable};
pub use ghosts::ghosts;
pub use history::{Call, History, Op, OpAnswer, OpId, OpOutcome, OpRequest};
pub use honest::honest;
pub use monotonic::Monotonic;
pub use order::{order, read_order};
pub use random::Random;
pub use regular::regular;
pub use resurrection::resurrection;
pub use table::Table;
pub use violation::{Violation, ViolationKind};
