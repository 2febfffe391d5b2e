//! Glob patterns, as in `KEYS` and the `MATCH` option.

use std::mem;

use crate::{Reply, error};

/// Bounds the work per byte of a subject to 65 words.
const MAX_PATTERN_BYTES: usize = 4096;
const MAX_WORDS: usize = MAX_PATTERN_BYTES / 64 + 1;

/// A compiled pattern with `*`, `?`, classes such as `[^a-z]`, and `\` as the escape character.
///
/// Matching never backtracks, so its time is linear in the length of the subject.
#[derive(Clone, Debug)]
pub struct Glob {
    // The shift-and algorithm. A token is a part of the pattern that matches one byte, and bit `i` of
    // a state means that the first `i` tokens have matched.
    /// For each byte value, the bits of the tokens that accept it. Each has as many words as `stars`.
    accepts: Vec<u64>,
    /// The states at a `*`, which stay active on any byte.
    stars: Vec<u64>,
    tokens: usize,
    literal_prefix: Vec<u8>,
    matches_empty: bool,
}

impl Glob {
    /// Compiles a pattern.
    ///
    /// # Errors
    /// The reply for a pattern that is longer than 4,096 bytes. There are no syntax errors.
    pub fn new(pattern: &[u8]) -> Result<Self, Reply> {
        if pattern.len() > MAX_PATTERN_BYTES {
            let text = format!("ERR pattern is longer than {MAX_PATTERN_BYTES} bytes");
            return Err(error::formatted(text));
        }
        let words = pattern.len() / 64 + 1;
        let mut glob = Self {
            accepts: vec![0; 256 * words],
            stars: vec![0; words],
            tokens: 0,
            literal_prefix: Vec::new(),
            // In Redis, `**` does not match the empty string.
            matches_empty: matches!(pattern, b"" | b"*"),
        };
        let mut rest = pattern;
        let mut is_in_prefix = true;
        while let Some(&first) = rest.split_off_first() {
            is_in_prefix &= !matches!(first, b'*' | b'?' | b'[');
            match first {
                b'*' => glob.stars[glob.tokens / 64] |= 1 << (glob.tokens % 64),
                b'?' => glob.push_token(0..=u8::MAX),
                b'[' => glob.push_token(parse_class(&mut rest)),
                _ => {
                    let escaped = if first == b'\\' { rest.split_off_first() } else { None };
                    let byte = escaped.copied().unwrap_or(first);
                    glob.literal_prefix.extend(is_in_prefix.then_some(byte));
                    glob.push_token([byte]);
                }
            }
        }
        Ok(glob)
    }

    /// Whether the pattern matches the whole subject.
    #[must_use]
    pub fn matches(&self, subject: &[u8]) -> bool {
        if subject.len() < self.tokens.max(1) {
            return subject.is_empty() && self.matches_empty;
        }
        let words = self.stars.len();
        let state = &mut [0_u64; MAX_WORDS][..words];
        state[0] = 1;
        for &byte in subject {
            let accepts = &self.accepts[usize::from(byte) * words..];
            let mut carry = 0;
            for ((word, accepts), stars) in state.iter_mut().zip(accepts).zip(&self.stars) {
                let advanced = *word & accepts;
                *word =
                    (advanced << 1) | mem::replace(&mut carry, advanced >> 63) | (*word & stars);
            }
        }
        (state[self.tokens / 64] >> (self.tokens % 64)) & 1 == 1
    }

    /// The bytes that every match starts with, which can narrow a listing of keys.
    #[must_use]
    pub fn literal_prefix(&self) -> &[u8] {
        &self.literal_prefix
    }

    fn push_token(&mut self, accepted: impl IntoIterator<Item = u8>) {
        for byte in accepted {
            let word = usize::from(byte) * self.stars.len() + self.tokens / 64;
            self.accepts[word] |= 1 << (self.tokens % 64);
        }
        self.tokens += 1;
    }
}

/// Consumes a class after its `[`, and returns its bytes. The end of the pattern also closes it.
fn parse_class(pattern: &mut &[u8]) -> impl Iterator<Item = u8> + use<> {
    let is_negated = pattern.first() == Some(&b'^');
    *pattern = &pattern[usize::from(is_negated)..];
    let mut listed = [false; 256];
    loop {
        let (from, to, len) = match **pattern {
            [] | [b']', ..] => break,
            [b'\\', byte, ..] => (byte, byte, 2),
            [from, b'-', to, ..] => (from.min(to), from.max(to), 3),
            [byte, ..] => (byte, byte, 1),
        };
        listed[usize::from(from)..=usize::from(to)].fill(true);
        *pattern = &pattern[len..];
    }
    pattern.split_off_first();
    (0..=u8::MAX).filter(move |byte| listed[usize::from(*byte)] != is_negated)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, subject: &str) -> bool {
        Glob::new(pattern.as_bytes()).unwrap().matches(subject.as_bytes())
    }

    #[test]
    fn wildcards_classes_and_escapes_match() {
        let cases = [
            ("h?llo", "hallo", "hllo"),
            ("h*llo", "hllo", "hellos"),
            ("h[ae]llo", "hello", "hillo"),
            ("h[^e]llo", "hallo", "hello"),
            ("[c-a]", "b", "d"),
            (r"a\*", "a*", "ab"),
            (r"a\", r"a\", "a"),
            ("[ab", "b", "["),
            ("", "", "a"),
        ];
        for (pattern, matching, other) in cases {
            assert!(matches(pattern, matching) && !matches(pattern, other), "{pattern}");
        }
    }

    #[test]
    fn many_stars_do_not_cause_backtracking() {
        let pattern = "a*".repeat(2047) + "b";
        let subject = "a".repeat(10_000);
        assert!(!matches(&pattern, &subject));
        assert!(matches(&pattern, &(subject + "b")));
    }

    #[test]
    fn the_length_of_a_pattern_is_limited() {
        assert!(matches(&"?".repeat(4096), &"a".repeat(4096)));
        assert!(Glob::new(&[b'?'; 4097]).is_err());
    }

    #[test]
    fn the_literal_prefix_ends_at_the_first_wildcard() {
        assert_eq!(Glob::new(br"user\*:?:name").unwrap().literal_prefix(), b"user*:");
        assert_eq!(Glob::new(b"*a").unwrap().literal_prefix(), b"");
    }
}
