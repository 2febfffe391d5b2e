//! What a migration tells its caller while it runs, and at its end.

use std::{collections::BTreeSet, time::Duration};

use twox_hash::XxHash3_64;

use super::RemoteKey;
use crate::{Imported, import::decision::Outcome};

/// The maximum number of keys that are remembered as left out.
const MAX_REMEMBERED: usize = 1_000_000;
/// The maximum number of keys that are named for replacing the value of another source.
const MAX_NAMED_COLLISIONS: u64 = 100;

/// Something to show to the operator. Texts may quote the other server.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A warning, or a change of state.
    Notice(&'a str),
    /// A line of a dry run, about a feature that Quorate lacks.
    Finding(&'a str),
    /// A key that differs between the two stores, and why.
    Key(&'a RemoteKey, &'a str),
    /// The totals so far.
    Progress(Totals),
    /// How long ago Redis was in the state that the cluster has reached; `None` during a copy of all keys.
    Lag(Option<Duration>, Totals),
}

/// The result of a migration.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// The number of keys with each outcome. A key that changes while it is followed counts each time.
    pub counts: Imported,
    /// The number of keys that differ between the two stores. Each has had an [`Event::Key`].
    pub differing: u64,
    /// Whether some of those have a client's change.
    pub has_conflicts: bool,
    /// The number of keys that have the prefix, but are in databases that it does not apply to.
    pub near_misses: u64,
    /// Whether the server has only its part of a Redis Cluster.
    pub is_shard: bool,
}

impl Totals {
    /// Adds the counts to those of other sources.
    pub const fn add_to(&self, sum: &mut Imported) {
        let counts = &self.counts;
        sum.written += counts.written;
        sum.left += counts.left;
        sum.created += counts.created;
        sum.replaced += counts.replaced;
        sum.deletions += counts.deletions;
        sum.kept += counts.kept;
        sum.skipped_as_deleted += counts.skipped_as_deleted;
        sum.expired += counts.expired;
        sum.outside_prefix += counts.outside_prefix;
        sum.rejected += counts.rejected;
    }
}

pub(super) struct Report<'a> {
    observer: Box<dyn FnMut(Event<'_>) + 'a>,
    pub(super) totals: Totals,
    /// The hashes of the keys that differ.
    differing: BTreeSet<u64>,
    warnings: BTreeSet<String>,
    collisions: u64,
}

impl<'a> Report<'a> {
    pub(super) fn new(observer: impl FnMut(Event<'_>) + 'a) -> Self {
        let (totals, differing, warnings) = Default::default();
        Self { observer: Box::new(observer), totals, differing, warnings, collisions: 0 }
    }

    pub(super) fn emit(&mut self, event: Event<'_>) {
        (self.observer)(event);
    }

    /// Shows a warning, unless it has been shown before.
    pub(super) fn warn(&mut self, text: &str) {
        if self.warnings.insert(text.to_owned()) {
            self.emit(Event::Notice(&format!("warning: {text}")));
        }
    }

    /// Warns if keys with the prefix have been left out.
    pub(super) fn warn_of_near_misses(&mut self) {
        let count = self.totals.near_misses;
        if count > 0 {
            self.warn(&format!(
                "{count} keys with this prefix are in other databases, and are left out; select a database with --db"
            ));
        }
    }

    /// Warns that a key replaces the value of another source, which the operator has allowed.
    pub(super) fn warn_of_collision(&mut self, key: &RemoteKey) {
        self.collisions += 1;
        let subject = match self.collisions {
            ..=MAX_NAMED_COLLISIONS => {
                format!("{} in database {}", key.name.escape_ascii(), key.database)
            }
            _ => "more keys, which are not named".to_owned(),
        };
        self.warn(&format!(
            "this import replaces a value from another address or database: {subject}"
        ));
    }

    pub(super) fn count(&mut self, outcome: Outcome) {
        self.totals.counts.count(outcome, 1);
    }

    /// Names and counts a key, unless it is already known to differ.
    pub(super) fn differs(&mut self, key: &RemoteKey, outcome: Outcome, cause: &str) {
        if self.differing.contains(&hash(key)) {
            return;
        }
        if self.differing.len() < MAX_REMEMBERED {
            self.differing.insert(hash(key));
        }
        self.totals.differing += 1;
        self.count(outcome);
        self.emit(Event::Key(key, cause));
    }

    /// Notes that a key no longer differs, if it did.
    pub(super) fn agrees(&mut self, key: &RemoteKey) {
        self.totals.differing -= u64::from(self.differing.remove(&hash(key)));
    }

    /// Forgets all but the writes, before all keys are read again.
    pub(super) fn start_over(&mut self) {
        let Imported { written, created, replaced, deletions, .. } = self.totals.counts;
        let counts = Imported { written, created, replaced, deletions, ..Imported::default() };
        self.totals = Totals { counts, ..Totals::default() };
        self.differing.clear();
    }
}

pub(super) fn hash(key: &RemoteKey) -> u64 {
    XxHash3_64::oneshot_with_seed(key.database.into(), &key.name)
}
