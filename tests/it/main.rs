//! Tests of the guarantees in `docs/guarantees.md` with real processes.

#![expect(clippy::unwrap_used, reason = "a test that fails panics")]

mod anti_entropy;
mod backup;
mod bench;
mod clocks;
mod cluster_command;
mod commands;
mod conditions;
mod connections;
mod convergence;
mod deletes;
mod doctor;
mod durability;
mod expiry;
mod full_disk;
mod healing;
mod hints;
mod incarnations;
mod join_auth;
mod keys_and_values;
mod layout;
mod limits;
mod listeners;
mod lists;
mod logging;
mod lost_disk;
mod members;
mod memory;
mod metrics;
mod names;
mod new_cluster;
mod outputs;
mod overload;
mod ownership;
mod page;
mod processes;
mod proxies;
mod refusals;
mod scripts;
mod secrets;
mod signals;
mod tls;
mod transfer;
mod upgrade;
mod waits;
