//! Limits the scripts that one token stores through this node.

use std::collections::VecDeque;

const MAX_SCRIPTS: usize = 1_000;
const MAX_BYTES: usize = 8 << 20;

/// The digests and sizes of the scripts that count toward a quota.
#[derive(Default)]
pub(super) struct Quota(VecDeque<(String, usize)>);

impl Quota {
    /// Counts a script, unless it does not fit. Returns whether it may be stored.
    pub(super) fn admit(&mut self, digest: &str, bytes: usize) -> bool {
        self.release(digest);
        let used_bytes: usize = self.0.iter().map(|(_, bytes)| bytes).sum();
        let fits = self.0.len() < MAX_SCRIPTS && used_bytes + bytes <= MAX_BYTES;
        if fits {
            self.0.push_back((digest.to_owned(), bytes));
        }
        fits
    }

    /// Returns each digest in turn, so that the caller can check whether its script is still stored.
    pub(super) fn next_to_check(&mut self) -> Option<String> {
        let (digest, _) = self.0.front()?.clone();
        self.0.rotate_left(1);
        Some(digest)
    }

    pub(super) fn release(&mut self, digest: &str) {
        self.0.retain(|(counted, _)| counted != digest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_and_the_size_of_scripts_are_limited() {
        for (bytes, expected) in [(1, MAX_SCRIPTS), (MAX_BYTES / 4, 4)] {
            let mut quota = Quota::default();
            assert_eq!(
                (0..2_000).filter(|it| quota.admit(&it.to_string(), bytes)).count(),
                expected
            );
            assert_eq!([(); 2].map(|()| quota.next_to_check().unwrap()), ["0", "1"]);
            assert!(quota.admit("0", bytes), "a script counts once");
            quota.release("1");
            assert!(quota.admit("new", bytes) && !quota.admit("another", bytes));
        }
    }
}
