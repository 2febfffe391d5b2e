//! The clients and operators of a run.

pub(crate) mod carts;
pub(crate) mod lists;
pub(crate) mod operator;
pub(crate) mod polls;
pub(crate) mod swaps;
pub(crate) mod updates;
pub(crate) mod watchers;
pub(crate) mod workload;
