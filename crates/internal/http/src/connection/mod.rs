//! Connection handling: limits on the number of connections, timeouts, and the detection of
//! requests that hyper and a proxy could parse differently.
//!
//! | module | guards against |
//! |---|---|
//! | `listener` | too many connections |
//! | `requests` | requests lost when the node stops |
//! | `idle` | idle or busy connections that keep probes and peers out |
//! | `stream`, `scan` | ambiguous requests, unfinished headers, idle clients |
//! | `fields` | response headers that cost more to build than the read itself |
//! | `write_timeout` | clients that stop reading their responses |
//! | `pace` | clients that retry immediately after an overload error |

mod fields;
mod idle;
mod listener;
mod pace;
mod requests;
mod scan;
mod stream;
mod write_timeout;

pub(super) use idle::Activity;
pub use listener::serve_node;
pub(super) use pace::{Pace, Spread};
pub(crate) use requests::Drain;
pub use requests::bare_socket;
pub(super) use scan::Ambiguity;
#[cfg(feature = "fuzzing")]
pub(super) use scan::scan;
pub(super) use stream::ConnectionState;
