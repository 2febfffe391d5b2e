//! A consistent-hash ring that maps keys to nodes, and nodes to the token ranges that they own.
//!
//! Use this crate alone to shard a cache, a queue or a store of your own. It depends on no other Quorate crate.
//!
//! | Start with | To |
//! |---|---|
//! | [`RingNode`] | Describe a node, with its weight and zone |
//! | [`Ring`] | Find the [owners](Ring::owners_of_key) and [fallbacks](Ring::preference_of_key) of a key |
//! | [`Ring::moved_to`] | List the ranges that change owners between two rings |
//!
//! # Overview
//!
//! A [`Ring`] is an immutable snapshot of a cluster. Each node has many virtual nodes (*vnodes*),
//! and each vnode has a *token*: a position on a circle of 2⁶⁴ points. Keys are hashed to tokens
//! too. A key's *preference list* is the order in which a clockwise walk from its token reaches the
//! nodes. The first N nodes of that list are the key's *owners* (Dynamo §4.2 and §4.3). A node's
//! weight scales its number of vnodes, and zones spread the owners of a key across failure domains.
//!
//! Placement is deterministic. The same nodes produce the same ring on any machine, in any input
//! order and in any release, because the hash function, seeds and byte layouts are documented and
//! frozen by tests. The crate does no I/O and uses no clock or random numbers. Lookups do not
//! allocate.
//!
//! ```
//! use quorate_ring::{Ring, RingNode, token};
//!
//! let nodes = ["n1", "n2", "n3", "n4"].map(RingNode::new).to_vec();
//! let ring = Ring::new(nodes, 256, 3)?; // 256 vnodes per node, 3 owners per key
//!
//! // Which nodes hold a key, and which is the first fallback?
//! let owners: Vec<&&str> = ring.owners_of_key(b"cat").collect();
//! assert_eq!(owners.len(), 3);
//! assert_eq!(ring.primary_of_key(b"cat"), owners[0]);
//! let fallback = ring.preference(token(b"cat")).nth(3);
//! assert!(fallback.is_some_and(|node| !owners.contains(&node)));
//!
//! // What moves when a node joins? Only the ranges that the new node takes over.
//! let nodes = ["n1", "n2", "n3", "n4", "n5"].map(RingNode::new).to_vec();
//! let next = Ring::new(nodes, 256, 3)?;
//! assert!(ring.moved_to(&next).iter().all(|moved| moved.after.contains(&"n5")));
//! # Ok::<(), quorate_ring::RingError>(())
//! ```
//!
//! # Placement method
//!
//! Tokens are random points on the circle (strategy 1 in Dynamo §6.2). [`Ring::with_groups`] uses
//! equal-sized partitions instead (strategy 3), and gives each to a fixed group of nodes, so that a
//! node shares keys with few others. Preference lists, ranges and moves work alike on both kinds of
//! ring, and the [fingerprint](Ring::fingerprint) distinguishes them.

mod circle;
mod domains;
mod fingerprint;
mod groups;
mod moves;
mod node;
mod partitions;
mod preference;
mod ranges;
mod recency;
mod ring;
mod token;

pub use fingerprint::FINGERPRINT_SEED;
pub use groups::GroupError;
pub use moves::Move;
pub use node::{MAX_ID_BYTES, MAX_WEIGHT, MAX_ZONE_BYTES, RingNode};
pub use preference::Preference;
pub use ring::{MAX_NODES, MAX_RING_VNODES, MAX_VNODES, Ring, RingError};
pub use token::{KEY_SEED, VNODE_SEED, token, vnode_token};

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
