//! Predicts the size of the small values that a batch has yet to read (`docs/design/memory.md`).
//!
//! The node reserves nothing for the read of a small value, but a batch keeps hundreds of them.

use super::{FREE_ANSWER_BYTES, MAX_BYTES};

/// All sizes are those in the response.
pub(super) struct Forecast {
    found_bytes: usize,
    largest_bytes: usize,
    /// The predicted total, or 0.
    total_bytes: usize,
}

impl Forecast {
    pub(super) const fn new() -> Self {
        Self { found_bytes: 0, largest_bytes: 0, total_bytes: 0 }
    }

    /// The size of the values that are still expected.
    pub(super) const fn bytes(&self) -> usize {
        self.total_bytes.saturating_sub(self.found_bytes)
    }

    /// Notes a small value that was read.
    pub(super) fn note(&mut self, bytes: usize) {
        self.found_bytes += bytes;
        self.largest_bytes = self.largest_bytes.max(bytes);
    }

    /// Makes a prediction for this many further `reads`, if the values have outgrown the last one. Returns whether they have.
    pub(super) fn renew(&mut self, reads: usize) -> bool {
        let is_outgrown = self.found_bytes > self.total_bytes.max(FREE_ANSWER_BYTES);
        if is_outgrown {
            self.total_bytes = self.found_bytes + (reads * self.largest_bytes).min(MAX_BYTES);
        }
        is_outgrown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The predictions for 256 values with these sizes.
    fn predictions(size_bytes: impl Fn(usize) -> usize) -> Vec<usize> {
        let mut forecast = Forecast::new();
        let read = |index| {
            forecast.note(size_bytes(index));
            forecast.renew(255 - index).then(|| forecast.bytes())
        };
        (0..256).filter_map(read).collect()
    }

    #[test]
    fn a_batch_reserves_once_its_values_add_up_and_again_only_if_they_grow() {
        assert!(predictions(|_| 100).is_empty());
        assert_eq!(predictions(|_| 10_000), [249 * 10_000]);
        let growing = |index| if index < 100 { 1_000 } else { 10_000 };
        assert_eq!(predictions(growing), [190 * 1_000, 140 * 10_000]);
    }
}
