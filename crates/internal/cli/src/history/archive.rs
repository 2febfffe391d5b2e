//! Opens an archive for a command, and explains why a time cannot be restored.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    thread::sleep,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail};
use quorate_transfer::{
    Archive, ArchiveError, Identities, NotRestorable, ReadProgress, open_store,
};

use crate::{
    Usage,
    doubt::{AcceptArgs, Doubt},
    terminal::note,
    times::{self, Bound, Moment},
    transfer::Progress,
};

/// An archive lags by some seconds. A command waits this long for a time that has only just passed.
const MAX_WAIT_S: u64 = 60;
/// Further damage is only counted.
const MAX_SHOWN_DAMAGES: usize = 20;

pub(crate) struct OpenArchive {
    pub(crate) archive: Archive,
    /// How much of its damage has been reported.
    reported: usize,
    /// Whether a time was given as `latest`.
    uses_latest: bool,
}

impl OpenArchive {
    pub(crate) fn open(directory: &Path, identities: &[PathBuf]) -> Result<Self> {
        if directory.is_file() {
            bail!(
                "{} is a file, and not the directory of `quorate backup --follow`",
                directory.display()
            );
        }
        let store =
            open_store(directory).with_context(|| format!("cannot use {}", directory.display()))?;
        let archive = Archive::open(&store, &Identities::load(identities)?)?;
        if !identities.is_empty() && !archive.is_encrypted() && !archive.spans().is_empty() {
            note(&format!("warning: {} is not encrypted\n", directory.display()));
        }
        Ok(Self { archive, reported: 0, uses_latest: false })
    }

    /// Opens an archive for the times that these options name, and prints how it has understood them.
    pub(crate) fn for_times<const N: usize>(
        directory: &Path,
        identities: &[PathBuf],
        options: [(&str, &str, Bound); N],
    ) -> Result<(Self, [Moment; N])> {
        let now = times::now();
        let whens =
            options.iter().map(|(option, text, bound)| times::parse(option, text, *bound, &now));
        let whens = whens.collect::<Result<Vec<_>, Usage>>()?;
        let mut this = Self::open(directory, identities)?;
        let now_s = now.timestamp().as_second().cast_unsigned();
        let is_recent = |at_s: &u64| (now_s.saturating_sub(MAX_WAIT_S)..=now_s + 1).contains(at_s);
        if let Some(at_s) = whens.iter().filter_map(|it| it.needed_s()).filter(is_recent).max() {
            this.wait_for(at_s)?;
        }
        let mut moments = [Moment::of_second(0); N];
        for ((moment, when), (option, ..)) in moments.iter_mut().zip(whens).zip(options) {
            this.uses_latest |= when.moment().is_none();
            let latest = || this.certain_latest_s(now_s).map(Moment::of_second);
            *moment = when.moment().map_or_else(latest, Ok)?;
            note(&format!("{option} is {}\n", moment.describe(&now)));
        }
        Ok((this, moments))
    }

    pub(super) fn latest_s(&self) -> Option<u64> {
        self.archive.spans().iter().map(|span| span.to_s).max()
    }

    /// The second that `latest` means, unless the operator may have expected another one.
    fn certain_latest_s(&mut self, now_s: u64) -> Result<u64> {
        let ends: BTreeMap<u64, u64> =
            self.archive.spans().iter().map(|it| (it.cluster, it.to_s)).collect();
        // A follower that has outlived its cluster has also archived the new, empty one.
        if ends.len() > 1 {
            let end = |(cluster, end_s): (&u64, &u64)| {
                format!("{} (cluster {cluster:016x})", times::show(*end_s))
            };
            let mut ends: Vec<_> = ends.iter().map(end).collect();
            ends.sort();
            bail!(
                "'latest' is ambiguous, because the archive has several clusters; their last seconds are {}",
                ends.join(", ")
            );
        }
        match self.latest_s() {
            Some(latest_s) if !self.archive.is_cut_short() => Ok(latest_s),
            before_s => {
                self.explain(Err(
                    NotRestorable::Outside { at_s: now_s, before_s, after_s: None }.into()
                ))
            }
        }
    }

    /// Stops a restore of `latest` if the archive has a gap. A follower also continues after the nodes have lost their data.
    pub(crate) fn check_gaps(&self, accept: &AcceptArgs) -> Result<()> {
        let (true, [.., before, _]) = (self.uses_latest, &self.archive.spans()[..]) else {
            return Ok(());
        };
        let problem = format!(
            "the archive has a gap after {}, and if nodes lost their data then, 'latest' lacks it too; choose a time from `quorate history`",
            times::show(before.to_s)
        );
        accept.check(Doubt::ArchiveGap, &problem)
    }

    /// Waits until the archive has reached `at_s`. Gives up without an error if the follower has stopped or takes too long.
    pub(super) fn wait_for(&mut self, at_s: u64) -> Result<()> {
        for waited_s in 0..MAX_WAIT_S {
            if self.latest_s().is_none_or(|it| it >= at_s) || !self.archive.may_have_follower() {
                break;
            }
            if waited_s == 0 {
                note(&format!("waiting until the archive has reached {}\n", times::show(at_s)));
            }
            sleep(Duration::from_secs(1));
            self.archive = self.archive.reopen()?;
        }
        Ok(())
    }

    /// Warns of the damage that has been found since the last call. Returns whether the archive has any.
    pub(super) fn report_damage(&mut self) -> bool {
        let damages = self.archive.damages();
        let new =
            &damages[std::mem::replace(&mut self.reported, damages.len()).min(damages.len())..];
        new.iter().take(MAX_SHOWN_DAMAGES).for_each(|it| note(&format!("warning: {it}\n")));
        if new.len() > MAX_SHOWN_DAMAGES {
            note(&format!(
                "warning: {} more files are missing or damaged\n",
                new.len() - MAX_SHOWN_DAMAGES
            ));
        }
        !damages.is_empty()
    }

    /// Reports damage, and passes on the result of reading the archive.
    pub(crate) fn explain<T>(&mut self, result: Result<T, ArchiveError>) -> Result<T> {
        let is_damaged = self.report_damage();
        let Err(ArchiveError::NotRestorable(NotRestorable::Outside { at_s, before_s, after_s })) =
            result
        else {
            return Ok(result?);
        };
        let nearest = match [before_s, after_s].map(|it| it.map(times::show)) {
            [Some(before), Some(after)] => {
                format!("the nearest times that can be restored are {before} and {after}")
            }
            [Some(last), None] => format!("the latest time that can be restored is {last}"),
            [None, Some(first)] => format!("the earliest time that can be restored is {first}"),
            [None, None] if is_damaged => "no time can be restored".to_owned(),
            [None, None] => {
                "no time can be restored until the follower has completed its first base".to_owned()
            }
        };
        Err(anyhow!("the archive cannot restore {}; {nearest}", times::show(at_s)))
    }
}

/// Shows how much of an archive has been read, until it is dropped.
pub(crate) fn read_progress() -> impl FnMut(ReadProgress) {
    let mut progress = Progress::new();
    move |ReadProgress { read_bytes, total_bytes }| {
        progress.show_or_log(|| {
            format!("read {} of {} MB", read_bytes / 1_000_000, total_bytes / 1_000_000)
        });
    }
}
