//! The background work that makes replicas converge, and purges what none of them needs.

pub(crate) mod anti_entropy;
pub(crate) mod damaged;
pub(crate) mod handoff;
pub(crate) mod purge;
