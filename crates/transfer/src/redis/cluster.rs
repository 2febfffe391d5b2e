//! The cluster's side of a migration: reading and writing keys, and knowing which values are imported ones.

mod content;
mod decision;
mod earlier;
mod level;
mod listing;
mod marker;
mod markers;
mod state;
mod turn;
mod writer;

pub(super) use self::{
    decision::{Policy, Verdict, Wanted},
    level::has_transactions,
    listing::Listing,
    markers::Markers,
    state::read_currents,
    turn::{Lease, Turn},
    writer::{Job, Writer},
};

/// How many writes of one group are sent individually at a time. Batches fail when the cluster is overloaded, and the
/// retries of all groups must not add much to that.
const SINGLES_AT_ONCE: usize = 4;
