#![doc = include_str!("../README.md")]

mod addresses;
mod cluster_id;
mod empty_start;
mod held_hints;
mod host;
mod join;
mod last_backup;
mod layouts;
pub mod log;
mod metrics;
mod moves;
mod overview;
mod pages;
mod served_node;
mod shared_disks;
mod trees;
mod warnings;

pub use self::{
    empty_start::EmptyStart,
    join::{
        earlier_run::{EarlierRun, check_first_run},
        member::{Description, describe},
    },
    last_backup::LastBackup,
    served_node::{Environment, ServedNode},
};
pub use join::{JoinError, JoinInfo};
