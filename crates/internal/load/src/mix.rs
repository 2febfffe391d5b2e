use std::{fmt, str::FromStr};

use serde::Serialize;

use crate::{Distribution, random::Random};

/// An operation on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum LoadOperation {
    /// Reads a key.
    Get,
    /// Writes an existing key.
    Put,
    /// Writes a new key.
    Insert,
    /// Reads a key, then writes it. The latency covers both requests.
    ReadModifyWrite,
    /// Deletes a key.
    Delete,
}

impl LoadOperation {
    /// All operations.
    pub const ALL: [Self; 5] =
        [Self::Get, Self::Put, Self::Insert, Self::ReadModifyWrite, Self::Delete];

    /// The operation's name in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Put => "put",
            Self::Insert => "insert",
            Self::ReadModifyWrite => "read-modify-write",
            Self::Delete => "delete",
        }
    }
}

/// The proportions of operations in a workload: YCSB workload A, B, C, D or F (Cooper et al., SoCC
/// 2010), or a single kind of operation.
///
/// ```
/// use quorate_load::{Distribution, Mix};
///
/// let mix: Mix = "d".parse()?;
/// assert_eq!(mix, Mix::D);
/// assert_eq!(mix.distribution(), Distribution::Latest);
/// # Ok::<(), quorate_load::UnknownName>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Mix {
    /// Update heavy: 50 % gets, 50 % puts.
    A,
    /// Read mostly: 95 % gets, 5 % puts.
    B,
    /// Read only.
    C,
    /// Read latest: 95 % gets, mostly of recently inserted keys, 5 % inserts.
    D,
    /// 50 % gets, 50 % read-modify-writes.
    F,
    /// Gets only.
    Get,
    /// Puts only.
    Put,
    /// Inserts only.
    Insert,
    /// Deletes only.
    Delete,
}

impl Mix {
    const NAMES: [(&'static str, Self); 9] = [
        ("a", Self::A),
        ("b", Self::B),
        ("c", Self::C),
        ("d", Self::D),
        ("f", Self::F),
        ("get", Self::Get),
        ("put", Self::Put),
        ("insert", Self::Insert),
        ("delete", Self::Delete),
    ];

    /// The default key distribution: the one that YCSB uses for this workload, or uniform for a
    /// single kind of operation.
    #[must_use]
    pub fn distribution(self) -> Distribution {
        match self {
            Self::A | Self::B | Self::C | Self::F => Distribution::Zipfian,
            Self::D => Distribution::Latest,
            Self::Get | Self::Put | Self::Insert | Self::Delete => Distribution::Uniform,
        }
    }

    /// The percentage of the first operation, the first operation, and the other one.
    fn shares(self) -> (u64, LoadOperation, LoadOperation) {
        match self {
            Self::A => (50, LoadOperation::Get, LoadOperation::Put),
            Self::B => (95, LoadOperation::Get, LoadOperation::Put),
            Self::D => (95, LoadOperation::Get, LoadOperation::Insert),
            Self::F => (50, LoadOperation::Get, LoadOperation::ReadModifyWrite),
            Self::C | Self::Get => (100, LoadOperation::Get, LoadOperation::Get),
            Self::Put => (100, LoadOperation::Put, LoadOperation::Put),
            Self::Insert => (100, LoadOperation::Insert, LoadOperation::Insert),
            Self::Delete => (100, LoadOperation::Delete, LoadOperation::Delete),
        }
    }

    pub(crate) fn draw(self, random: &mut Random) -> LoadOperation {
        let (percent, first, second) = self.shares();
        if percent == 100 || random.below(100) < percent { first } else { second }
    }
}

/// An error from parsing a name that is not one of the accepted values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name:?} is none of {known}")]
pub struct UnknownName {
    pub(crate) name: String,
    pub(crate) known: String,
}

/// Looks `name` up in `names`, ignoring case.
pub(crate) fn named<T: Copy>(name: &str, names: &[(&str, T)]) -> Result<T, UnknownName> {
    let found = names.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    found.map(|&(_, value)| value).ok_or_else(|| {
        let known: Vec<_> = names.iter().map(|(known, _)| *known).collect();
        UnknownName { name: name.to_owned(), known: known.join(", ") }
    })
}

impl FromStr for Mix {
    type Err = UnknownName;

    fn from_str(name: &str) -> Result<Self, UnknownName> {
        named(name, &Self::NAMES)
    }
}

impl fmt::Display for Mix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = Self::NAMES.iter().find(|(_, mix)| mix == self).map_or("", |(name, _)| name);
        f.write_str(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_inverts_formatting() {
        for (name, mix) in Mix::NAMES {
            assert_eq!(mix.to_string(), name);
            assert_eq!(name.to_uppercase().parse(), Ok(mix));
        }
        let unknown = "e".parse::<Mix>().unwrap_err().to_string();
        assert_eq!(unknown, r#""e" is none of a, b, c, d, f, get, put, insert, delete"#);
    }

    #[test]
    fn operations_have_the_shares_of_the_mix() {
        for (mix, first, percent) in [
            (Mix::A, LoadOperation::Get, 50),
            (Mix::B, LoadOperation::Get, 95),
            (Mix::C, LoadOperation::Get, 100),
            (Mix::D, LoadOperation::Insert, 5),
            (Mix::F, LoadOperation::ReadModifyWrite, 50),
            (Mix::Delete, LoadOperation::Delete, 100),
        ] {
            let mut random = Random::new(3);
            let hits = (0..10_000).filter(|_| mix.draw(&mut random) == first).count();
            assert!(hits.abs_diff(percent * 100) < 200, "{mix}: {hits}");
        }
    }
}
