//! An index of the headers of an archive: which seconds can be restored, from which files, and what retention may delete.

mod packing;

use std::{
    collections::{BTreeMap, BTreeSet},
    iter::successors,
    ops::{Range, RangeInclusive},
    time::Duration,
};

use quorate_record::Timestamp;

use crate::{
    chain::{Chain, unix_s},
    follower::Batch,
    header::{Base, FileSummary, Header, Jump},
};

/// How much of an archive is kept.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// The number of bases to keep; at least 1. More are kept if new chains have added bases between the regular ones.
    pub bases: usize,
    /// The usual time from one base to the next.
    pub interval: Duration,
}

/// An inclusive range of Unix time in which every second can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    /// The first second.
    pub from_s: u64,
    /// The last second.
    pub to_s: u64,
    /// The id of the cluster.
    pub cluster: u64,
}

/// The files and cuts with which one or more seconds are restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The base to start from.
    pub base: Base,
    /// The numbers of the change files to read.
    pub files: Vec<u64>,
    /// The cut for each requested second. Its state includes the records below that timestamp.
    pub cuts: Vec<Timestamp>,
    /// The id of the cluster.
    pub cluster: u64,
}

/// Why an archive cannot restore the requested seconds exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotRestorable {
    /// A second is not in any [`Span`].
    #[error("the archive cannot restore the Unix time {at_s}")]
    Outside {
        /// The second.
        at_s: u64,
        /// The latest earlier second that can be restored.
        before_s: Option<u64>,
        /// The earliest later second that can be restored.
        after_s: Option<u64>,
    },
    /// Each second can be restored, but changes between them are missing.
    #[error("the archive lacks changes between these times")]
    Interrupted,
    /// The archives of two clusters were copied to the same place.
    #[error("the archive has this time for several clusters; move the files of all but one away")]
    SeveralClusters,
}

/// A span that is restored from one base, with a constant offset between version time and Unix time.
#[derive(Clone, Copy, Debug)]
struct Stretch {
    span: Span,
    base: Base,
    ahead_s: i64,
    /// The last file of the [branch](Catalog::branches).
    last_file: u64,
}

/// An index of the intact files of an archive.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    files: BTreeMap<u64, FileSummary>,
    /// Each base with the id of its cluster, by the base's number.
    bases: BTreeMap<u64, (Base, u64)>,
    /// The latest [`Header::first_base`] of each cluster.
    retired_below: BTreeMap<u64, u64>,
    /// The bases that are missing or damaged.
    lost_bases: BTreeSet<u64>,
    /// The bases that lack pages.
    partial_bases: BTreeSet<u64>,
    last: Option<Header>,
}

impl Catalog {
    /// Adds a change file. Files must be added in the order of their numbers.
    pub fn add(&mut self, header: Header) {
        let cluster = header.chain.cluster;
        self.add_summary(FileSummary::from(&header));
        // If two archives were mixed, a later file can name another base of the same number.
        if let Some(base) = header.base {
            self.bases.entry(base.number).or_insert((base, cluster));
        }
        self.retired_below.insert(cluster, header.first_base);
        self.last = Some(header);
    }

    /// Adds a change file whose header has the same base and `first_base` as the previous one. It must not be the last.
    pub fn add_summary(&mut self, file: FileSummary) {
        self.files.insert(file.number, file);
    }

    /// Whether the catalog has what this header says. It may have been built from copies, which no key authenticates.
    #[must_use]
    pub fn agrees_with(&self, header: &Header) -> bool {
        let own_base = header.base.filter(|base| base.number == header.number);
        self.files.get(&header.number) == Some(&FileSummary::from(header))
            && own_base
                .is_none_or(|base| self.bases.get(&base.number).is_some_and(|it| it.0 == base))
    }

    /// Stops using a change file that has turned out to be damaged.
    pub fn lose_file(&mut self, number: u64) {
        self.files.remove(&number);
    }

    /// Stops using a base that is missing or damaged.
    pub fn lose_base(&mut self, number: u64) {
        self.lost_bases.insert(number);
    }

    /// Notes that a base lacks pages. It does not count for retention, because earlier files may have their last copies.
    pub fn note_partial_base(&mut self, number: u64) {
        self.partial_bases.insert(number);
    }

    /// The header of the last file.
    #[must_use]
    pub const fn last(&self) -> Option<&Header> {
        self.last.as_ref()
    }

    /// The bases that retention keeps, oldest first, including those that are missing or damaged.
    pub fn bases(&self) -> impl DoubleEndedIterator<Item = &Base> {
        self.bases.values().filter(|it| !self.is_retired(it)).map(|(base, _)| base)
    }

    /// The numbers of the [retired](Header::first_base) bases. They are still used if a copy of the archive has them.
    pub fn retired_bases(&self) -> impl Iterator<Item = u64> {
        self.bases.values().filter(|it| self.is_retired(it)).map(|(base, _)| base.number)
    }

    fn is_retired(&self, (base, cluster): &(Base, u64)) -> bool {
        self.retired_below.get(cluster).is_some_and(|first| base.number < *first)
    }

    /// The bases that can be used, oldest first.
    pub fn intact_bases(&self) -> impl DoubleEndedIterator<Item = &Base> {
        let is_completed = |number| self.files.get(number).is_some_and(|it| it.completes_base);
        self.bases
            .values()
            .map(|(base, _)| base)
            .filter(move |it| !self.lost_bases.contains(&it.number) && is_completed(&it.number))
    }

    /// The numbers of the intact change files, in order.
    pub fn files(&self) -> impl Iterator<Item = u64> {
        self.files.keys().copied()
    }

    /// The number of the first change file that any of the [`bases`](Self::bases) needs.
    #[must_use]
    pub fn first_needed(&self) -> Option<u64> {
        self.bases().map(|base| base.first_file).min()
    }

    /// The first intact base of each chain, with the [`Chain::ahead_s`] of its first file.
    #[must_use]
    pub fn first_bases(&self) -> Vec<(Base, i64)> {
        let file_of = |base: &Base| Some((*base, self.files.range(base.first_file..).next()?.1));
        let mut bases: Vec<_> = self.intact_bases().filter_map(file_of).collect();
        bases.dedup_by_key(|(_, file)| file.chain_start);
        bases.into_iter().map(|(base, file)| (base, file.ahead_s)).collect()
    }

    /// The files that may have a change within these seconds of Unix time.
    #[must_use]
    pub fn files_within(&self, times_s: &RangeInclusive<u64>) -> Vec<FileSummary> {
        let overlaps = |file: &FileSummary| {
            let unix_s = |it: Timestamp| unix_s(it.wall_ms() / 1_000, file.ahead_s);
            // A record can be stored again under a later version. It is listed at the time of the original write,
            // which can be below `lowest`.
            let earliest = file.lowest.map(|it| it.min(file.since));
            unix_s(file.highest) >= *times_s.start()
                && earliest.is_some_and(|it| unix_s(it) <= *times_s.end())
        };
        self.files.values().copied().filter(overlaps).collect()
    }

    /// Builds the header for saving `batch` as the file `number`. With `keep`, the header also retires the bases of the
    /// batch's cluster that are no longer needed.
    #[must_use]
    pub fn header_for(&self, number: u64, batch: &Batch, keep: Option<Retention>) -> Header {
        let previous = self.last.as_ref().filter(|_| !batch.is_first);
        let chain_start = previous.map_or(number, |it| it.chain_start);
        let new_base = batch.base.map(|bounds| {
            // If a file that may be needed is lost, this remains the chain's start, and the base cannot be used.
            let mut first_file = chain_start;
            let mut next = number;
            for file in previous.into_iter().flat_map(|it| self.back_from(it.number)) {
                if file.newest < bounds.since {
                    first_file = next;
                    break;
                }
                next = file.number;
            }
            Base { number, first_file, since: bounds.since, end: bounds.end }
        });
        let jump = self.last.as_ref().and_then(|last| {
            if last.number + 1 == number {
                last.jump
            } else {
                Some(Jump { from: last.number, to: number })
            }
        });
        let cluster = batch.chain.cluster;
        let oldest_kept = keep.and_then(|keep| self.oldest_kept(&batch.chain, keep));
        Header {
            number,
            jump,
            chain_start,
            records: batch.count,
            lowest: batch.lowest,
            highest: batch.highest,
            base: new_base.or(previous.and_then(|it| it.base)),
            first_base: oldest_kept.or(self.retired_below.get(&cluster).copied()).unwrap_or(0),
            chain: batch.chain.clone(),
        }
    }

    /// The number of the oldest base to keep; `None` if no further base can be retired.
    ///
    /// A base is retired only if its successor is old enough, and if `keep.bases` newer bases can each restore all of a second.
    fn oldest_kept(&self, chain: &Chain, keep: Retention) -> Option<u64> {
        let own = self.bases.values().filter(|it| it.1 == chain.cluster && !self.is_retired(it));
        let own: Vec<&Base> = own.map(|(base, _)| base).collect();
        let chain_of = |base: &Base| self.files.get(&base.number).map(|file| file.chain_start);
        // Each new chain adds a base, so counting alone would shorten the period that can be restored. A chain may also
        // have ended because the cluster lost its data, so its last base is kept for one more interval.
        let is_old = |pair: &&[&Base]| {
            let intervals = keep.bases - usize::from(chain_of(pair[0]) == chain_of(pair[1]));
            let age_ms = chain.complete.wall_ms().saturating_sub(pair[1].end.wall_ms());
            u128::from(age_ms) >= keep.interval.as_millis() * intervals as u128
        };
        let first_recent = own.windows(2).take_while(is_old).last()?[1].number;
        let stretches = (own.len() > keep.bases).then(|| self.stretches())?;
        let serves = |base: &&Base| {
            !self.partial_bases.contains(&base.number)
                && stretches.iter().any(|it| it.base.number == base.number)
        };
        let counted = own.into_iter().rev().filter(serves).skip(keep.bases.saturating_sub(1));
        counted.map(|base| base.number).find(|number| *number <= first_recent)
    }

    /// Removes the retired bases of the last file's cluster, and the change files that only they need. Returns the
    /// numbers of those bases and of those files, which the caller must delete.
    pub fn take_retired(&mut self) -> Option<(Range<u64>, Range<u64>)> {
        let last = self.last.as_ref().filter(|last| last.first_base > 0)?;
        let cluster = last.chain.cluster;
        let first_base = last.first_base;
        let first_file = self.bases.range(first_base..).map(|(_, it)| it.0.first_file).min()?;
        let foreign = self.files.range(..first_file).rfind(|(_, it)| it.cluster != cluster);
        let start = foreign.map_or(0, |(number, _)| number + 1);
        let bases = start..first_base.max(start);
        let files = start..first_file;
        self.bases.retain(|number, _| !bases.contains(number));
        self.files.retain(|number, _| !files.contains(number));
        Some((bases, files))
    }

    /// The header from which a follower can resume: the last one, unless a file is missing since the chain's latest
    /// base, or since its start if it has no base yet.
    #[must_use]
    pub fn resumable(&self) -> Option<&Header> {
        let last = self.last.as_ref()?;
        let first = last.base.map_or(last.chain_start, |base| base.first_file);
        self.back_from(last.number).any(|it| it.number == first).then_some(last)
    }

    /// The latest base, if it and all change files since are intact.
    #[must_use]
    pub fn current_base(&self) -> Option<Base> {
        self.resumable()?.base.filter(|base| self.intact_bases().any(|it| it == base))
    }

    /// The seconds that can be restored, in order.
    #[must_use]
    pub fn spans(&self) -> Vec<Span> {
        let mut all: Vec<Span> = self.stretches().iter().map(|it| it.span).collect();
        all.sort_unstable();
        all.dedup_by(|next, span| {
            let continues = next.cluster == span.cluster && next.from_s <= span.to_s + 1;
            span.to_s = if continues { span.to_s.max(next.to_s) } else { span.to_s };
            continues
        });
        all
    }

    /// Finds the files for the states at these seconds of Unix time, which must be in order.
    ///
    /// # Errors
    /// [`NotRestorable`] unless all of the seconds can be restored from one base.
    pub fn plan(&self, times_s: &[u64]) -> Result<Plan, NotRestorable> {
        let stretches = self.stretches();
        let serves = |it: &Stretch, at_s: &u64| (it.span.from_s..=it.span.to_s).contains(at_s);
        if let Some(&at_s) = times_s.iter().find(|at| !stretches.iter().any(|it| serves(it, at))) {
            let spans = || stretches.iter().map(|it| it.span);
            let before_s = spans().map(|it| it.to_s).filter(|it| *it < at_s).max();
            let after_s = spans().map(|it| it.from_s).filter(|it| *it > at_s).min();
            return Err(NotRestorable::Outside { at_s, before_s, after_s });
        }
        // The latest base needs the fewest files.
        let stretch = stretches.iter().rfind(|it| times_s.iter().all(|at| serves(it, at)));
        let Stretch { span, base, ahead_s, last_file } =
            *stretch.ok_or(NotRestorable::Interrupted)?;
        let is_foreign = |it: &Stretch| it.span.cluster != span.cluster;
        if stretches.iter().any(|it| is_foreign(it) && times_s.iter().any(|at| serves(it, at))) {
            return Err(NotRestorable::SeveralClusters);
        }
        let cut = |at_s: &u64| Timestamp::from_wall_ms(1_000 * at_s.saturating_add_signed(ahead_s));
        let cuts: Vec<Timestamp> = times_s.iter().map(cut).collect();
        let last_cut = cuts.last().copied().unwrap_or_default();
        let mut is_complete = false;
        let mut files: Vec<_> =
            self.back_from(last_file).take_while(|it| it.number >= base.first_file).collect();
        files.reverse();
        files.retain(|file| {
            // A write that was not acknowledged can be archived after its time is complete, so later files may matter.
            let is_needed = !is_complete || file.lowest.is_some_and(|it| it < last_cut);
            is_complete |= file.complete >= last_cut;
            is_needed
        });
        let files = files.iter().map(|it| it.number).collect();
        Ok(Plan { base, files, cuts, cluster: span.cluster })
    }

    /// A file and the earlier ones of its chain, newest first, until one is missing.
    fn back_from(&self, last: u64) -> impl Iterator<Item = &FileSummary> {
        successors(self.files.get(&last), |file| {
            let previous = self.files.get(&file.follows?)?;
            (previous.number < file.number && previous.chain_start == file.chain_start)
                .then_some(previous)
        })
    }

    /// The longest runs of files that follow each other, oldest first. Runs share their beginning if a follower was
    /// rolled back, and this is a copy with the files from before and after that.
    fn branches(&self) -> Vec<Vec<&FileSummary>> {
        let mut ends = BTreeSet::new();
        for file in self.files.values() {
            if let Some(previous) = self.back_from(file.number).nth(1) {
                ends.remove(&previous.number);
            }
            ends.insert(file.number);
        }
        let branch = |end| {
            let mut files: Vec<_> = self.back_from(end).collect();
            files.reverse();
            files
        };
        ends.into_iter().map(branch).collect()
    }

    /// The spans that each intact base can restore, oldest base first. Those of different bases can overlap.
    fn stretches(&self) -> Vec<Stretch> {
        let mut all = Vec::<Stretch>::new();
        let branches = self.branches();
        let pairs = self.intact_bases().flat_map(|base| branches.iter().map(|it| (*base, it)));
        for (base, branch) in pairs {
            let position = |number| branch.binary_search_by_key(&number, |it| it.number).ok();
            let Some(start) = position(base.first_file).and(position(base.number)) else {
                continue;
            };
            let first = all.len();
            let mut next_s = base.end.wall_ms() / 1_000 + 1;
            let last_file = branch[branch.len() - 1].number;
            for &&FileSummary { cluster, complete, ahead_s, .. } in &branch[start..] {
                let complete_s = complete.wall_ms() / 1_000;
                if complete_s < next_s {
                    continue;
                }
                let span = Span {
                    from_s: unix_s(next_s, ahead_s),
                    to_s: unix_s(complete_s, ahead_s),
                    cluster,
                };
                next_s = complete_s + 1;
                match all[first..].last_mut() {
                    Some(Stretch { span: last, ahead_s: same, .. }) if *same == ahead_s => {
                        last.to_s = span.to_s
                    }
                    _ => all.push(Stretch { span, base, ahead_s, last_file }),
                }
            }
        }
        self.drop_repeated_times(&mut all);
        all
    }

    /// After the clocks have been set back, some Unix times occur twice. Removes their first occurrence, at which the
    /// clocks were wrong.
    fn drop_repeated_times(&self, stretches: &mut Vec<Stretch>) {
        for (before, after) in self.files.values().zip(self.files.values().skip(1)) {
            if before.cluster != after.cluster || before.ahead_s >= after.ahead_s {
                continue;
            }
            let last_s = unix_s(before.complete.wall_ms() / 1_000, after.ahead_s);
            let is_earlier = |it: &&mut Stretch| {
                it.span.cluster == after.cluster
                    && it.base.number <= before.number
                    && it.ahead_s < after.ahead_s
            };
            stretches
                .iter_mut()
                .filter(is_earlier)
                .for_each(|it| it.span.to_s = it.span.to_s.min(last_s));
        }
        stretches.retain(|it| it.span.from_s <= it.span.to_s);
    }
}

#[cfg(test)]
mod tests;
