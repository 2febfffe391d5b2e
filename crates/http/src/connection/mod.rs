//! Connection handling: limits on the number of connections, timeouts, and the detection of
//! requests that hyper and a proxy could parse differently.
//!
//! | module | guards against |
//! |---|---|
//! | `listener` | too many connections; requests lost when the node stops |
//! | `backlog` | connections that are reset because the listener closes before it has accepted them |
//! | `idle` | idle or busy connections that keep probes and peers out |
//! | `stream`, `scan` | ambiguous requests, unfinished headers, idle clients |
//! | `fields` | response headers that cost more to build than the read itself |
//! | `write_timeout` | clients that stop reading their responses |
//! | `pace` | clients that retry immediately after an overload error |

mod backlog;
mod fields;
mod idle;
mod listener;
mod pace;
mod scan;
mod stream;
mod write_timeout;

pub(super) use idle::Activity;
pub(crate) use listener::Drain;
pub use listener::{bare_socket, serve_node};
pub(super) use pace::{Pace, Spread};
pub(super) use scan::Ambiguity;
#[cfg(feature = "fuzzing")]
pub(super) use scan::scan;
pub(super) use stream::ConnectionState;
