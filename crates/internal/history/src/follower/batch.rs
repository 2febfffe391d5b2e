//! Collects the records for the next change file. Each record arrives from every owner, so duplicates are dropped.

use std::collections::HashSet;

use bytes::Bytes;
use quorate_protocol::{HistoryRecords, journal_of, put_history_record};
use quorate_record::Timestamp;
use twox_hash::XxHash3_128;

use crate::chain::Chain;

/// The contents of one file of an archive.
#[derive(Clone, Debug)]
pub struct Batch {
    /// The follower's state after these records.
    pub chain: Chain,
    /// Whether this is the first file of its chain.
    pub is_first: bool,
    /// The encoded records. [`HistoryRecords`] decodes them.
    pub records: Bytes,
    /// The number of records.
    pub count: u64,
    /// The lowest version of a record that is not a journal.
    pub lowest: Option<Timestamp>,
    /// The highest version of a record, or of a commit in a journal.
    pub highest: Timestamp,
    /// Set if the latest export becomes a base with this file.
    pub base: Option<BaseBounds>,
}

/// The range of versions in which a base is not a consistent state, because writes continued during the export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BaseBounds {
    /// The base has the effect of all records below this timestamp.
    pub since: Timestamp,
    /// The base has no value above this timestamp, and can restore only later times.
    pub end: Timestamp,
}

#[derive(Debug, Default)]
pub(super) struct Collector {
    records: Vec<u8>,
    lowest: Option<Timestamp>,
    highest: Timestamp,
    /// The highest version of a commit in the collected journals.
    highest_commit: Timestamp,
    /// The hashes of these records, and of those in the previous file.
    hashes: HashSet<u128>,
    previous_hashes: HashSet<u128>,
}

impl Collector {
    pub(super) const fn len_bytes(&self) -> usize {
        self.records.len()
    }

    pub(super) const fn highest_commit(&self) -> Timestamp {
        self.highest_commit
    }

    /// Adds the new records of a page. Returns `false` if one is malformed.
    pub(super) fn add(&mut self, page: &Bytes) -> bool {
        HistoryRecords(page.clone()).all(|decoded| {
            let Some((_, record, encoded)) = decoded else { return false };
            let hash = XxHash3_128::oneshot(&encoded);
            if !self.previous_hashes.contains(&hash) && self.hashes.insert(hash) {
                put_history_record(&encoded, &mut self.records);
                let version = record.version.timestamp;
                self.highest = self.highest.max(version);
                match journal_of(&record) {
                    // A commit can be newer than its journal record. It raises `Chain::newest`, which decides the first
                    // file of a base, so that a restore still reads this journal.
                    Some(journal) => {
                        self.highest_commit = self.highest_commit.max(journal.greatest)
                    }
                    None => self.lowest = Some(self.lowest.map_or(version, |it| it.min(version))),
                }
            }
            true
        })
    }

    pub(super) fn take(&mut self, chain: Chain, is_first: bool, base: Option<BaseBounds>) -> Batch {
        let Self { records, lowest, highest, highest_commit, hashes, .. } = std::mem::take(self);
        let count = hashes.len() as u64;
        let highest = highest.max(highest_commit);
        self.previous_hashes = hashes;
        Batch { chain, is_first, records: records.into(), count, lowest, highest, base }
    }
}
