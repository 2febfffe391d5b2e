//! Tests of the public API.

mod conversion;
mod libraries;
mod limits;
mod recipes;
mod sandbox;
mod store;
