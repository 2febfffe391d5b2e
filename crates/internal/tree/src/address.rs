//! The names of trees, flushes and pages.

use std::{fmt, str::FromStr};

use crate::codec::{DecodeError, require};

/// Identifies a tree in its cluster. Its text form has 32 hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TreeId(pub u128);

/// Identifies a seal and its flush. A tree must never use one twice, even after its root was rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FlushId(pub u128);

/// Identifies a page in its tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PageId {
    /// The flush that built the page.
    pub flush: FlushId,
    /// How many pages that flush had built before.
    pub number: usize,
}

/// Identifies a page in its cluster. Its text form is `TREE/FLUSH/NUMBER`, in hex.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PageAddress {
    /// The tree.
    pub tree: TreeId,
    /// The page in that tree.
    pub id: PageId,
}

impl fmt::Display for TreeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Display for PageAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:x}/{:x}", self.tree, self.id.flush.0, self.id.number)
    }
}

impl FromStr for TreeId {
    type Err = DecodeError;

    fn from_str(text: &str) -> Result<Self, DecodeError> {
        canonical(Self(parse_hex(text)?), text)
    }
}

impl FromStr for PageAddress {
    type Err = DecodeError;

    fn from_str(text: &str) -> Result<Self, DecodeError> {
        let mut parts = text.split('/');
        let mut next = || parse_hex(parts.next().unwrap_or_default());
        let tree = TreeId(next()?);
        let flush = FlushId(next()?);
        let number = usize::try_from(next()?).map_err(|_| DecodeError::OUT_OF_RANGE)?;
        canonical(Self { tree, id: PageId { flush, number } }, text)
    }
}

fn parse_hex(text: &str) -> Result<u128, DecodeError> {
    u128::from_str_radix(text, 16).map_err(|_| DecodeError("an id is not a hex number"))
}

/// Rejects other spellings, so that each name stands for one stored key.
fn canonical<T: ToString>(name: T, text: &str) -> Result<T, DecodeError> {
    require(name.to_string() == text, "a name is not in its canonical form").map(|()| name)
}
