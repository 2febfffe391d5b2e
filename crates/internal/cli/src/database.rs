//! `--db`: the keys of one Redis database.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt, str::FromStr};

use quorate_record::RESERVED_PREFIX;
use quorate_transfer::Selection;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Database(pub(crate) u8);

impl Database {
    /// The beginning of its stored keys, which Redis clients do not see.
    pub(crate) fn prefix(self) -> Vec<u8> {
        match self.0 {
            0 => Vec::new(),
            number => [RESERVED_PREFIX, format!("db{number}/").as_bytes()].concat(),
        }
    }

    #[cfg(feature = "redis")]
    pub(crate) fn number(self) -> u32 {
        self.0.into()
    }

    /// The keys of the database `db` with this stored prefix. Without `db`, an empty prefix selects all databases.
    pub(crate) fn selection(db: Option<Self>, prefix: &OsStr) -> Selection {
        Selection::of_prefix(db.map(|it| it.0), prefix.as_bytes())
    }

    /// A stored key without the [prefix](Self::prefix).
    pub(crate) fn name_of(self, key: &[u8]) -> &[u8] {
        key.strip_prefix(&self.prefix()[..]).unwrap_or(key)
    }
}

impl FromStr for Database {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse()
            .ok()
            .filter(|number| *number < 16)
            .map(Self)
            .ok_or("must be a number from 0 to 15")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_prefix_selects_no_other_database() {
        let selects = |prefix: &[u8], key: &[u8]| {
            Database::selection(None, OsStr::from_bytes(prefix))
                .contains(&quorate_record::Key::new(key.to_vec()).unwrap())
        };
        let other = [&Database(1).prefix()[..], b"a"].concat();
        assert!(selects(b"\xff", b"\xffa") && !selects(b"\xff", &other));
        assert!(selects(b"", &other) && selects(&Database(1).prefix(), &other));
    }
}
