//! The header of a change file, and the part of it that a catalog keeps.

use quorate_record::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{chain::Chain, text};

/// The header of a change file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The number of the file. Numbers rise by one, even across chains, except at a [`Jump`].
    pub number: u64,
    /// The latest jump up to this file. Later headers repeat it, so that it is still known if one file is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jump: Option<Jump>,
    /// The number of the first file of its chain.
    pub chain_start: u64,
    /// The number of records.
    pub records: u64,
    /// See [`Batch::lowest`](crate::follower::Batch::lowest).
    #[serde(with = "text")]
    pub lowest: Option<Timestamp>,
    /// See [`Batch::highest`](crate::follower::Batch::highest).
    #[serde(with = "text")]
    pub highest: Timestamp,
    /// The latest base of the chain. Every header repeats it, so that it is still known if one file is lost.
    pub base: Option<Base>,
    /// The number of the oldest base that retention keeps for this cluster, or 0. Older bases are *retired*: they, and
    /// the files that only they need, are deleted, and do not count as missing.
    pub first_base: u64,
    /// The follower's state after the records of this file.
    pub chain: Chain,
}

/// A step between two successive files that skips numbers.
///
/// A follower whose disk was rolled back has already used the next numbers, and a copy of the archive may have those files.
/// It cannot know that, so it skips ahead whenever it starts. In the copy, two files then follow the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Jump {
    /// The number of the earlier file.
    pub from: u64,
    /// The number of the file that follows it.
    pub to: u64,
}

/// A full export, to which the changes of its chain are applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    /// The number of the first change file that names this base. The base's own file has the same number.
    pub number: u64,
    /// The number of the first change file that a restore from this base must read.
    pub first_file: u64,
    /// The base already has the effect of all records below this timestamp, so a restore ignores them.
    #[serde(with = "text")]
    pub since: Timestamp,
    /// The base has no value above this timestamp, and can restore only later times.
    #[serde(with = "text")]
    pub end: Timestamp,
}

/// The part of a header that planning needs. An archive can have millions of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SummaryRow", into = "SummaryRow")]
pub struct FileSummary {
    /// See [`Header::number`].
    pub number: u64,
    /// The number of the previous file of its chain.
    pub follows: Option<u64>,
    /// See [`Header::chain_start`].
    pub chain_start: u64,
    pub(crate) cluster: u64,
    pub(crate) completes_base: bool,
    pub(crate) lowest: Option<Timestamp>,
    pub(crate) highest: Timestamp,
    /// See [`Chain::since`].
    pub since: Timestamp,
    /// See [`Chain::complete`].
    pub complete: Timestamp,
    /// No record of this file or an earlier one of the chain is newer.
    pub(crate) newest: Timestamp,
    /// See [`Chain::ahead_s`].
    pub ahead_s: i64,
}

/// The stored form of a [`FileSummary`]: its fields in order. It is parsed much faster than a header.
type SummaryRow = (u64, Option<u64>, u64, u64, bool, Option<u64>, u64, u64, u64, u64, i64);

impl From<&Header> for FileSummary {
    fn from(header: &Header) -> Self {
        let Header { number, chain_start, lowest, highest, ref chain, .. } = *header;
        let Chain { cluster, since, complete, newest, ahead_s, .. } = *chain;
        let jump = header.jump.filter(|jump| jump.to == number);
        let previous = jump.map_or(number.saturating_sub(1), |jump| jump.from);
        Self {
            number,
            follows: (number != chain_start).then_some(previous),
            chain_start,
            cluster,
            completes_base: header.base.is_some_and(|base| base.number == number),
            lowest,
            highest,
            since,
            complete,
            newest,
            ahead_s,
        }
    }
}

impl From<FileSummary> for SummaryRow {
    fn from(it: FileSummary) -> Self {
        (
            it.number,
            it.follows,
            it.chain_start,
            it.cluster,
            it.completes_base,
            it.lowest.map(Timestamp::bits),
            it.highest.bits(),
            it.since.bits(),
            it.complete.bits(),
            it.newest.bits(),
            it.ahead_s,
        )
    }
}

impl From<SummaryRow> for FileSummary {
    fn from(row: SummaryRow) -> Self {
        Self {
            number: row.0,
            follows: row.1,
            chain_start: row.2,
            cluster: row.3,
            completes_base: row.4,
            lowest: row.5.map(Timestamp::from_bits),
            highest: Timestamp::from_bits(row.6),
            since: Timestamp::from_bits(row.7),
            complete: Timestamp::from_bits(row.8),
            newest: Timestamp::from_bits(row.9),
            ahead_s: row.10,
        }
    }
}
