//! The header of a change file, and the part of it that a catalog keeps.

use quorate_record::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{chain::Chain, text};

/// The header of a change file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The number of the file. The files of an archive are numbered consecutively, even across chains.
    pub number: u64,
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
#[derive(Clone, Copy, Debug)]
pub struct FileSummary {
    /// See [`Header::number`].
    pub number: u64,
    pub(crate) chain_start: u64,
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
