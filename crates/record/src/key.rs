use std::fmt;

use bytes::Bytes;

/// The maximum length of a [`Key`], in bytes.
pub const MAX_KEY_BYTES: usize = 1024;

/// The prefix of the keys under which Quorate stores data of its own features.
pub const RESERVED_PREFIX: &[u8] = b"\xffquorate/";

/// A key of 1 to [`MAX_KEY_BYTES`] arbitrary bytes. Keys are opaque: they are never interpreted as
/// paths or normalized.
///
/// Cloning is cheap because the bytes are shared.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Bytes);

/// The reason why a byte string is not a valid [`Key`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The key is empty.
    #[error("a key must have at least one byte")]
    Empty,
    /// The key is longer than [`MAX_KEY_BYTES`].
    #[error("a key of {len_bytes} bytes is longer than {MAX_KEY_BYTES} bytes")]
    TooLong {
        /// The length of the rejected key, in bytes.
        len_bytes: usize,
    },
}

impl Key {
    /// Creates a key from `bytes`.
    ///
    /// # Errors
    /// [`KeyError`] if `bytes` is empty or longer than [`MAX_KEY_BYTES`].
    pub fn new(bytes: impl Into<Bytes>) -> Result<Self, KeyError> {
        let bytes = bytes.into();
        match bytes.len() {
            0 => Err(KeyError::Empty),
            1..=MAX_KEY_BYTES => Ok(Self(bytes)),
            len_bytes => Err(KeyError::TooLong { len_bytes }),
        }
    }

    /// The key's bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Copies the key into its own allocation, so that holding on to it does not keep a whole
    /// receive buffer alive.
    #[must_use]
    pub fn detached(&self) -> Self {
        Self(Bytes::copy_from_slice(&self.0))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({self})")
    }
}

/// Formats the key for logs: non-printable bytes are escaped, and keys longer than 64 bytes are
/// truncated.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN_BYTES: usize = 64;
        let shown = &self.0[..self.0.len().min(SHOWN_BYTES)];
        write!(f, "{}", shown.escape_ascii())?;
        if self.0.len() > SHOWN_BYTES {
            write!(f, "… ({} bytes)", self.0.len())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_from_one_to_1024_are_a_key() {
        assert_eq!(Key::new(""), Err(KeyError::Empty));
        assert!(Key::new(vec![0u8]).is_ok());
        assert!(Key::new(vec![0xff; MAX_KEY_BYTES]).is_ok());
        assert_eq!(Key::new(vec![0; 1025]), Err(KeyError::TooLong { len_bytes: 1025 }));
    }

    #[test]
    fn a_key_in_a_log_line_is_escaped_and_short() {
        assert_eq!(Key::new(&b"a\n\xff"[..]).unwrap().to_string(), r"a\n\xff");
        assert!(Key::new(vec![0xff; 1024]).unwrap().to_string().len() < 300);
    }
}
