//! An add that keeps its counter within bounds.

use crate::{ItemAction, Update, UpdateError};

/// An [add](Update::Add) that applies only if the sum is from `min` to `max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BoundedAdd {
    /// The number to add.
    pub by: i64,
    /// The least sum that is allowed.
    pub min: i64,
    /// The greatest sum that is allowed.
    pub max: i64,
}

impl BoundedAdd {
    /// An add with these bounds. Without any, it converts to an add that every release supports.
    #[must_use]
    pub fn new(by: i64, min: Option<i64>, max: Option<i64>) -> Self {
        Self { by, min: min.unwrap_or(i64::MIN), max: max.unwrap_or(i64::MAX) }
    }

    /// The sum, if it is within the bounds.
    pub const fn sum_with(self, number: i64) -> Result<i64, UpdateError> {
        match number.checked_add(self.by) {
            None => Err(UpdateError::Overflow),
            Some(sum) if sum < self.min => Err(UpdateError::BelowMinimum),
            Some(sum) if sum > self.max => Err(UpdateError::AboveMaximum),
            Some(sum) => Ok(sum),
        }
    }

    const fn has_bounds(self) -> bool {
        self.min > i64::MIN || self.max < i64::MAX
    }
}

impl From<BoundedAdd> for Update {
    fn from(add: BoundedAdd) -> Self {
        if add.has_bounds() { Self::BoundedAdd(add) } else { Self::Add(add.by) }
    }
}

impl From<BoundedAdd> for ItemAction {
    fn from(add: BoundedAdd) -> Self {
        if add.has_bounds() { Self::BoundedAdd(add) } else { Self::Add(add.by) }
    }
}
