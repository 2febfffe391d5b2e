#![doc = include_str!("../README.md")]

mod accept;
mod admit;
mod answer;
mod batch;
mod body;
mod body_fields;
mod cluster;
mod collection_page;
mod collections;
mod conditions;
mod connection;
mod exposition;
mod failure;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod history;
mod hosts;
mod idempotency;
mod index;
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
mod peers;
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
mod trace;
mod transaction;
mod update;
mod usual;
mod value;
mod value_form;
mod watch;

pub use watch::{event_id, parse_event_id};

pub use self::{
    connection::{bare_socket, serve_node},
    exposition::metrics_text,
    json::ShownKey,
    listeners::ConnectionSources,
    node_api::NodeApi,
};
pub use answer::Answer;
pub use listeners::Listeners;
pub use node_api::{DebugPage, Elsewhere, KeysPage, NoBackup, NodeChanges};
pub use quorate_runtime::{Access, ClientToken};
pub use settings::{HttpLimits, HttpSettings};
