//! The scripts that this node has used recently.

use std::{collections::BTreeMap, time::Instant};

use bytes::Bytes;

/// The size above which the older copies are dropped, until half of it is left.
const MAX_BYTES: usize = 16 << 20;
/// The memory of a copy besides its text.
const OVERHEAD_BYTES: usize = 256;

#[derive(Clone)]
pub(super) struct LocalCopy {
    pub(super) body: Bytes,
    /// When the script was last looked up in the cluster. That happens every second while it is in use.
    pub(super) checked_at: Instant,
    /// When the stored script expires, in milliseconds since the Unix epoch. It is 0 if the script is not stored.
    pub(super) expires_ms: Option<u64>,
}

/// The copies by their digests.
#[derive(Default)]
pub(super) struct Copies {
    scripts: BTreeMap<String, LocalCopy>,
    bytes: usize,
}

impl Copies {
    pub(super) fn get(&self, digest: &str) -> Option<LocalCopy> {
        self.scripts.get(digest).cloned()
    }

    pub(super) fn insert(&mut self, digest: &str, copy: LocalCopy) {
        self.remove(digest);
        if self.bytes > MAX_BYTES {
            let mut ages: Vec<_> =
                self.scripts.iter().map(|(digest, it)| (it.checked_at, digest.clone())).collect();
            ages.sort_unstable();
            for (_, oldest) in ages {
                if self.bytes > MAX_BYTES / 2 {
                    self.remove(&oldest);
                }
            }
        }
        self.bytes += OVERHEAD_BYTES + copy.body.len();
        self.scripts.insert(digest.to_owned(), copy);
    }

    pub(super) fn remove(&mut self, digest: &str) {
        self.bytes -= self.scripts.remove(digest).map_or(0, |it| OVERHEAD_BYTES + it.body.len());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_size_is_bounded_and_a_script_in_use_stays() {
        let (mut copies, body) = (Copies::default(), Bytes::from(vec![0; 1 << 20]));
        let start = quorate_runtime::now().instant;
        for second in 0..100 {
            let checked_at = start + Duration::from_secs(second);
            let copy = LocalCopy { body: body.clone(), checked_at, expires_ms: None };
            copies.insert("in use", copy.clone());
            copies.insert(&second.to_string(), copy);
            assert!(copies.get("in use").is_some() && copies.scripts.len() <= 16);
        }
    }
}
