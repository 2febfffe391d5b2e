#![doc = include_str!("../README.md")]
#![expect(missing_docs, reason = "all items are internal")]

mod availability;
mod census;
mod client;
mod connection;
mod connection_limit;
mod cursors;
mod input;
mod keyspace;
mod listener;
mod output;
mod pubsub;
mod random_key;
mod registry;

mod scripts;
mod service;
mod slots;
mod slow_log;
mod statistics;
mod stop;
mod store;

pub use self::{listener::serve, service::Service};
use service::lock;
