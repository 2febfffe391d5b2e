use std::{
    fmt,
    hash::{BuildHasherDefault, Hash, Hasher},
};

use siphasher::sip::SipHasher13;

/// The index key: a 128-bit hash that stands for a key of the store. Collisions are practically impossible.
///
/// Positions are ordered by token first, so a token range is also a range of positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    /// The key's token. Clients can construct keys with the same token.
    pub(crate) token: u64,
    /// A hash of the key, keyed with the store's [`Secret`], so that clients cannot construct keys with the same
    /// position.
    pub(crate) check: u64,
}

/// The secret key of the hash in a [`Position`]. Snapshots store it, because they contain positions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Secret(pub(crate) [u8; 16]);

impl Position {
    /// Returns the smallest position with this token.
    pub(crate) fn first_of(token: u64) -> Self {
        Self { token, check: 0 }
    }

    /// Returns the largest position with this token.
    pub(crate) fn last_of(token: u64) -> Self {
        Self { token, check: u64::MAX }
    }
}

impl Hash for Position {
    /// Hashes only `check`, which is already a keyed hash of the whole key.
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.check);
    }
}

/// The hasher for maps keyed by [`Position`]. It avoids hashing a hash.
pub(crate) type BuildPositionHasher = BuildHasherDefault<PositionHasher>;

/// A hasher that returns a [`Position`]'s `check` unchanged.
#[derive(Default)]
pub(crate) struct PositionHasher(u64);

impl Hasher for PositionHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a position is hashed as one number");
    }

    fn write_u64(&mut self, check: u64) {
        self.0 = check;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl Secret {
    /// Computes the position of `key`, whose token is `token`.
    pub(crate) fn position(&self, token: u64, key: &[u8]) -> Position {
        let mut hasher = SipHasher13::new_with_key(&self.0);
        hasher.write(key);
        Position { token, check: hasher.finish() }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_ordered_by_token_then_check() {
        let [a, b] = [Position::last_of(3), Position::first_of(4)];
        assert!(Position::first_of(3) < a && a < b);
    }

    #[test]
    fn checks_are_siphash_1_3_and_depend_on_the_secret() {
        let secret = Secret(std::array::from_fn(|at| u8::try_from(at).unwrap()));
        let key: Vec<u8> = (0..15).collect();
        // These are SipHash-1-3 test vectors. The hashes are stored in files, so they must never change.
        assert_eq!(secret.position(7, &[]).check, CHECK_EMPTY_GOLDEN);
        assert_eq!(secret.position(7, &key).check, CHECK_GOLDEN);
        assert_ne!(Secret([1; 16]).position(7, &key).check, CHECK_GOLDEN);
    }
    const CHECK_EMPTY_GOLDEN: u64 = 0xabac_0158_050f_c4dc;
    const CHECK_GOLDEN: u64 = 0xd320_d86d_2a51_9956;
}
