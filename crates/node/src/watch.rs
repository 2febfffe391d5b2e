//! Prefix watches (decision 47).
//!
//! | module | job |
//! |---|---|
//! | `position` | the place of a client in the logs of all nodes, and its encoding |
//! | `stream` | one watch at its coordinator: follows the log of every member |
//! | `streams` | the table of the watches that a node coordinates |
//! | `log_reads` | the replica's side: reads the log, waits for writes, and delays purging |

mod log_reads;
mod position;
mod stream;
mod streams;
#[cfg(test)]
mod tests;
pub(crate) mod waits;

pub(crate) use self::{
    log_reads::{Bounds, LogReads},
    streams::Streams,
};
pub use self::{
    log_reads::{LogChanges, LogCursor, LogPage, LogRead, LogStart},
    position::WatchPosition,
    stream::{ChangeBatch, KeyChange},
};
