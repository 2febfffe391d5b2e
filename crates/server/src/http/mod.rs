//! The HTTP API of a node: connections, limits, routes and responses.
//!
//! This layer makes no decisions about data. It parses a request into a [`quorate_node::Command`],
//! passes it to the node, and renders the reply.
//!
//! | paths | for | module |
//! |---|---|---|
//! | `/` | anyone looking for the other paths | `index` |
//! | `/ui`, `/ui/{file}` | browsers | `page` |
//! | `/health`, `/ready` | load balancers and supervisors | `operator` |
//! | `/kv/{key}` | clients | `kv` |
//! | `/batch` | clients | `batch` |
//! | `/transaction` | clients | `transaction` |
//! | `/cluster` | clients | `cluster` |
//! | `/internal/…` | peers, and debugging with curl | `internal` |
//! | `/debug/…`, `/admin/…` | operators | `operator` |
//! | `/metrics` | Prometheus | `exposition` |

mod accept;
mod admit;
mod answer;
mod batch;
mod body;
mod body_fields;
mod cluster;
mod conditions;
mod connection;
mod exposition;
mod failure;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod history;
mod hosts;
mod index;
mod internal;
mod items;
mod json;
mod key_path;
mod kv;
mod listeners;
mod lists;
mod memory;
mod node_api;
mod operator;
mod page;
mod params;
mod problem;
mod receipt;
mod revocation;
mod routes;
mod sender;
mod service;
mod settings;
mod siblings;
#[cfg(test)]
mod tests;
mod throttle;
mod trace;
mod transaction;
mod update;
mod usual;
mod value;
mod value_form;
mod watch;

pub use watch::{event_id, parse_event_id};

pub use answer::Answer;
pub(crate) use connection::{bare_socket, listen_backlog, serve_node};
pub(crate) use exposition::older_format;
pub(crate) use json::ShownKey;
pub(crate) use listeners::ConnectionSources;
pub use listeners::Listeners;
pub(crate) use node_api::NodeApi;
pub use node_api::{DebugPage, Elsewhere, KeysPage, NoBackup, NodeChanges};
pub use quorate_runtime::{Access, ClientToken};
pub(crate) use service::Service;
pub use settings::{HttpLimits, HttpSettings};
pub(crate) use throttle::Throttle;

#[expect(deprecated, reason = "released items stay exported")]
pub use crate::compat::backend::{Backend, serve};
