//! Finds the change files that an archive should have, and lacks.

use std::{collections::BTreeSet, ops::RangeInclusive};

use super::{Archive, Damage, Problem, scan::Scan};
use crate::archive::files::Name;

impl Archive {
    /// Records the change files that are missing, from the first one that a base needs.
    pub(super) fn note_missing_files(&mut self, scan: &Scan) {
        let damaged = scan.problems.keys().filter_map(|name| name.last_file());
        let present: BTreeSet<u64> = scan.entries.keys().copied().chain(damaged).collect();
        let Some(mut next) = self.catalog.first_needed().or(present.first().copied()) else {
            return;
        };
        for &number in present.range(next..) {
            if self.origin_changes.contains(&number) {
                let needed =
                    self.catalog.bases().map(|base| base.first_file).filter(|it| *it >= next);
                next = needed.fold(number, u64::min);
            } else if let Some((&to, &from)) = self.jumps.range(next..=number).next_back() {
                self.note_missing(next..=from);
                next = to;
            }
            if let Some(last) = number.checked_sub(1) {
                self.note_missing(next..=last);
            }
            next = number.saturating_add(1);
        }
    }

    /// Records that the newest change files are missing if a base is newer than all of them. `rsync` copies the bases first.
    pub(super) fn note_missing_end(&mut self) {
        let bases = self.sizes.keys().filter_map(|name| Some((name.base_number()?, *name)));
        let (Some((number, base)), last) = (bases.max(), self.last_number()) else { return };
        // A bucket can fail for any time between a base and its change file, and the follower may not outlive that.
        let is_being_saved = self.store.is_remote() && last == number.checked_sub(1);
        if last < Some(number) && !is_being_saved {
            let problem = Problem::Other(format!(
                "is missing: {base} is newer than all files of changes, as in an incomplete copy"
            ));
            self.damages.push(Damage { path: self.path(Name::Changes(number)), problem });
            self.lacks_end = true;
        }
    }

    fn note_missing(&mut self, numbers: RangeInclusive<u64>) {
        let (first, last) = numbers.into_inner();
        let problem = match last.checked_sub(first) {
            None => return,
            Some(0) => Problem::Missing,
            Some(_) => Problem::Other(format!("to {} are missing", Name::Changes(last))),
        };
        self.damages.push(Damage { path: self.path(Name::Changes(first)), problem });
    }
}
