//! The summary of the writes that a sibling set or a client knows: a version vector above a base.

use quorate_planted::planted;

use crate::{Timestamp, Version, decode_version, encode_version_with_length};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct History {
    /// Every version up to this one is covered.
    pub(super) base: Version,
    /// The latest dot of each writer that has one above the base, sorted by writer.
    pub(super) latest: Vec<Version>,
}

impl Default for History {
    fn default() -> Self {
        Self::up_to(Version::buried(Timestamp::ZERO))
    }
}

impl History {
    pub(super) const fn up_to(base: Version) -> Self {
        Self { base, latest: Vec::new() }
    }

    /// The greatest version that is covered.
    pub(super) fn greatest(&self) -> Version {
        self.latest.iter().copied().fold(self.base, Version::max)
    }

    pub(super) fn covers(&self, version: Version) -> bool {
        planted!(PlainVersionsAreDots, {
            let is_later = |dot: &Version| dot.writer.node == version.writer.node && *dot > version;
            if !version.is_dot() && self.latest.iter().any(is_later) {
                return true;
            }
        });
        version <= self.base || self.find(version).is_ok_and(|at| version <= self.latest[at])
    }

    pub(super) fn add(&mut self, dot: Version) {
        match self.find(dot) {
            Ok(at) => self.latest[at] = self.latest[at].max(dot),
            Err(at) if dot > self.base => self.latest.insert(at, dot),
            Err(_) => {}
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        let base = self.base.max(other.base);
        self.base = base;
        self.latest.retain(|dot| *dot > base);
        other.latest.iter().for_each(|dot| self.add(*dot));
    }

    fn find(&self, dot: Version) -> Result<usize, usize> {
        self.latest.binary_search_by_key(&dot.writer, |latest| latest.writer)
    }

    /// Appends the base, the latest dots and a terminating zero.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        encode_version_with_length(&self.base, out);
        self.latest.iter().for_each(|dot| encode_version_with_length(dot, out));
        out.push(0);
    }

    /// Decodes a history, and removes its bytes from the front of `input`.
    pub(super) fn decode(input: &mut &[u8]) -> Option<Self> {
        let mut history = Self::up_to(take_version(input)?);
        while *input.first()? != 0 {
            let dot = take_version(input)?;
            let is_next = history.latest.last().is_none_or(|last| last.writer < dot.writer);
            if !is_next || !dot.is_dot() || dot <= history.base {
                return None;
            }
            history.latest.push(dot);
        }
        *input = &input[1..];
        Some(history)
    }
}

/// Decodes the output of [`encode_version_with_length`], and removes it from the front of `input`.
pub(super) fn take_version(input: &mut &[u8]) -> Option<Version> {
    let len = *input.split_off_first()?;
    decode_version(input.split_off(..usize::from(len))?).ok()
}
