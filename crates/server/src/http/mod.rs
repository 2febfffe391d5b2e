//! The HTTP interface of a node: connections, limits, routes and the forms of answers.
//!
//! It decides nothing about data. It checks what comes in, turns it into a
//! [`quorate_node::ClientRequest`] or [`quorate_node::Request`], hands that to a [`Backend`], and
//! writes out what comes back. One listener serves every path:
//!
//! | paths | for | module |
//! |---|---|---|
//! | `/` | people who look around | `index` |
//! | `/ui` | people with a browser | `page` |
//! | `/health`, `/ready` | load balancers and supervisors | `operator` |
//! | `/kv/{key}` | clients | `kv` |
//! | `/batch` | clients | `batch` |
//! | `/cluster` | clients | `operator` |
//! | `/internal/…` | peers, and people with curl | `internal` |
//! | `/debug/…`, `/admin/…` | operators | `operator` |
//! | `/metrics` | Prometheus | `exposition` |

mod accept;
mod access;
mod admit;
mod answer;
mod backend;
mod batch;
mod body;
mod budget;
mod conditions;
mod connection;
mod exposition;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod hosts;
mod index;
mod internal;
mod json;
mod key_path;
mod kv;
mod listeners;
mod lists;
mod operator;
mod page;
mod params;
mod problem;
mod receipt;
mod refusal;
mod routes;
mod settings;
#[cfg(test)]
mod tests;
mod throttle;
mod trace;
mod usual;
mod value;
mod waits;

pub use access::{Access, ClientToken};
pub use answer::Answer;
pub use backend::{Backend, DebugPage, Elsewhere, KeysPage, NoBackup, NodeChanges};
pub(crate) use budget::{Budget, Held};
pub use connection::serve;
pub(crate) use connection::{bare_socket, listen_backlog};
pub(crate) use json::ShownKey;
pub use listeners::Listeners;
pub(crate) use routes::FREE_ANSWER_BYTES;
pub use settings::{HttpLimits, HttpSettings};
