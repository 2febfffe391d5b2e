//! Properties of the failure detector, tested through its public API.

mod laws;
