//! The measure of a part of a sequence.

use std::{
    iter::Sum,
    ops::{Add, Sub},
};

/// A number of elements, and the size of their keys and values. The extent of all elements before a position is its *offset*.
///
/// Subtraction saturates, because a decoder cannot check sizes that refer to other pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Extent {
    pub(crate) count: usize,
    pub(crate) bytes: u64,
}

impl Extent {
    pub(crate) const ZERO: Self = Self { count: 0, bytes: 0 };

    pub(crate) const fn of_element(bytes: usize) -> Self {
        Self { count: 1, bytes: bytes as u64 }
    }

    /// The size without a fixed overhead in each element.
    pub(crate) const fn bytes_without(self, overhead_bytes: usize) -> u64 {
        self.bytes.saturating_sub(self.count as u64 * overhead_bytes as u64)
    }
}

impl Add for Extent {
    type Output = Self;

    #[inline]
    fn add(self, other: Self) -> Self {
        Self { count: self.count + other.count, bytes: self.bytes + other.bytes }
    }
}

impl Sub for Extent {
    type Output = Self;

    #[inline]
    fn sub(self, other: Self) -> Self {
        Self {
            count: self.count.saturating_sub(other.count),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }
}

impl Sum for Extent {
    fn sum<I: Iterator<Item = Self>>(extents: I) -> Self {
        extents.fold(Self::ZERO, Add::add)
    }
}
