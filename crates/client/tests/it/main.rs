//! Tests of the client against a server with scripted answers.

#![expect(clippy::unwrap_used, reason = "a test that fails panics")]

mod answers;
mod connection;
mod discovery;
mod plain;
mod retries;
mod server;
mod siblings;
mod updates;
mod watch;
