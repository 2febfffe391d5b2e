//! Checkers of a cluster's guarantees, re-exported from [`quorate_checkers`].

#[doc(inline)]
pub use quorate_checkers::{
    Call, History, Last, Monotonic, Op, OpAnswer, OpId, OpOutcome, OpRequest, Table, Violation,
    ViolationKind, atomic, converged, durable, ghosts, honest, is_rewritten_tombstone, order,
    read_order, regular, resurrection,
};
