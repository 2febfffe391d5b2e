//! The command line of the `quorate` binary: the options of all commands, and the commands of clients and operators.
//!
//! This crate has no stable API. The binary adds `serve`.

// The print macros panic on a closed pipe. Use `terminal` and `log` instead.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod args;
mod auth_probe;
mod backup;
mod bench;
mod cluster;
mod converge;
mod data;
mod database;
mod dispatch;
mod doctor;
mod doubt;
mod environment;
mod escape;
mod file_watch;
mod files;
mod gone;
mod history;
#[cfg(feature = "tls")]
mod init;
mod keys;
mod layout;
mod log;
mod manual;
mod misspelled;
mod nodes;
mod ok_to_stop;
mod probe;
mod redact;
mod siblings;
mod signals;
mod spelling;
mod status;
mod terminal;
mod times;
mod tls;
mod top;
mod transaction;
mod transfer;
mod update;
mod upgrade;
mod watch;

pub use self::{
    args::serve::{OverrideArgs, ServeArgs},
    auth_probe::{Candidate, Probe, stricter},
    dispatch::{Usage, main},
    file_watch::{FileWatch, POLL_EVERY, Trigger},
    files::raise_limit as raise_file_limit,
    log::flush as flush_log,
    nodes::{authority_of, block_on, client_as_node, usual_config},
    signals::signal,
};
use dispatch::BAD_USAGE;
