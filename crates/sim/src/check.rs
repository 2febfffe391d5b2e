//! Checkers of a cluster's guarantees, re-exported from [`quorate_checkers`].

#[doc(inline)]
pub use quorate_checkers::{
    Call, History, Last, Monotonic, Op, OpAnswer, OpId, OpOutcome, OpRequest, Table, Violation,
    ViolationKind, atomic, converged, durable, ghosts, honest, is_rewritten_tombstone, order,
    read_order, regular, resurrection,
};

/// The former name of [`OpAnswer`].
#[deprecated(note = "use `OpAnswer`")]
pub type Answer = OpAnswer;
/// The former name of [`OpOutcome`].
#[deprecated(note = "use `OpOutcome`")]
pub type Outcome = OpOutcome;
/// The former name of [`OpRequest`].
#[deprecated(note = "use `OpRequest`")]
pub type Request = OpRequest;
/// The former name of [`ViolationKind`].
#[deprecated(note = "use `ViolationKind`")]
pub type Fault = ViolationKind;
