//! Tests of the public API.

mod balance;
mod groups;
mod naive;
mod placement;
mod ranges;
