//! Lists the pages of all trees at intervals, and has each tree [reviewed](super::review).
//!
//! That finds the pages of failed flushes, of roots that have expired or were overwritten outside a round, and those that a node has
//! forgotten in a restart. A survey has up to three steps:
//!
//! 1. The first pass lists the trees, and only collects the *suspects*: those that seem to have unused pages, or an outdated home.
//! 2. One [search](super::search) finds the roots of all suspects.
//! 3. The second pass lists the suspects again, corrects their homes, and frees their unused pages.
//!
//! The nodes that are up divide the trees by their ids. It does no harm if they disagree about that, or if a pass misses pages.
//!
//! Surveys run more often while space is short. They start once a marker key exists, which is synced before the cluster's first
//! seal, or after a forced recovery, which may have lost the marker. One follows within 10 s of a new era, and is repeated until it
//! is complete.
//!
//! A busy queue always has pages that are about to be deleted, so a tree with a root and a current home causes a search only if a
//! page stays unused for two surveys.

use std::{
    collections::BTreeSet,
    mem,
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use quorate_record::Key;
use quorate_tree::{PageId, TreeId};

use super::{
    deletion::Deletions,
    io::{Completion, Io, value_of},
    review::{Cause, Reviews},
    search::{Roots, Search},
};
use crate::{
    KeyList,
    api::tree_keys::TreeKey,
    context::{Context, trees::Job},
};

/// Surveys are this many times as frequent while they are urgent.
const URGENCY_FACTOR: u32 = 20;
/// The first survey of an era starts within the interval divided by this.
const NEW_ERA_FACTOR: u32 = 60;

#[derive(Debug)]
pub(super) struct Survey {
    stage: Stage,
    /// The start of the interval before the next survey.
    began: Option<Instant>,
    timer: Option<Instant>,
    /// The era in which the latest survey began, and whether that has skipped nothing so far.
    era: Option<u32>,
    is_flawless: bool,
    /// The era of the latest survey that has skipped nothing.
    surveyed_era: Option<u32>,
    /// The number of surveys that have fallen short since another era began; `None` if the current one has been surveyed.
    /// Until then, flushes and rounds free no pages of older trees.
    failures_in_new_era: Option<u32>,
    /// The fraction of the interval, in thousandths, after which the first survey of an era starts. All nodes learn of it together.
    first_permille: u32,
    suspects: BTreeSet<TreeId>,
}

#[derive(Debug)]
enum Stage {
    Idle,
    /// Listing keys needs an index, which a cluster without trees should not have to build.
    ReadingMarker,
    Listing(Listing),
    /// The last reviews of a pass are running.
    Reviewing {
        is_first_pass: bool,
    },
    Searching(Search),
}

#[derive(Debug)]
struct Listing {
    trees: RangeInclusive<TreeId>,
    /// The result of the search; `None` in the first pass.
    roots: Option<Roots>,
    /// The key after which the next list starts; `None` while one is open.
    next: Option<Key>,
    /// The last tree, whose pages may continue in the next list.
    current: Option<(TreeId, BTreeSet<PageId>)>,
}

impl Survey {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            stage: Stage::Idle,
            began: None,
            timer: None,
            era: None,
            is_flawless: false,
            surveyed_era: None,
            failures_in_new_era: None,
            first_permille: 100 + u32::try_from(seed % 900).expect("it is below 900"),
            suspects: BTreeSet::new(),
        }
    }

    /// Makes the next survey urgent, unless the current era has had a complete one.
    pub(super) fn hurry_if_era_is_new(&mut self, cx: &Context<'_>) {
        let era = Some(cx.pages.era);
        let is_counted = match self.failures_in_new_era {
            None => false,
            // Further eras must not postpone the survey that is due.
            Some(0) => true,
            Some(_) => self.era == era,
        };
        if matches!(self.stage, Stage::Idle) && self.surveyed_era != era && !is_counted {
            self.failures_in_new_era = Some(0);
            self.began = None;
        }
    }

    pub(super) fn schedule(&mut self, is_space_short: bool, cx: &mut Context<'_>) {
        if !matches!(self.stage, Stage::Idle) {
            return;
        }
        let at = *self.began.get_or_insert(cx.now.instant)
            + self.delay(cx.requests.trees.survey_interval, is_space_short);
        cx.replace_timer(&mut self.timer, at, Job::Survey.timer());
    }

    fn delay(&self, interval: Duration, is_space_short: bool) -> Duration {
        let urgent = interval / URGENCY_FACTOR;
        let longest = if is_space_short { urgent } else { interval };
        match self.failures_in_new_era {
            Some(0) => interval / NEW_ERA_FACTOR / 1_000 * self.first_permille,
            // Keys may lack a majority for days, and each survey reads all roots.
            Some(failures) => urgent.saturating_mul(failures).min(longest),
            None if self.era.is_none() => longest / 1_000 * self.first_permille,
            None => longest,
        }
    }

    /// Notes that the running survey has skipped something.
    pub(super) const fn note_failure(&mut self) {
        self.is_flawless = false;
    }

    pub(super) fn note_suspect(&mut self, tree: TreeId) {
        self.suspects.insert(tree);
    }

    pub(super) fn complete(
        &mut self,
        completion: Completion,
        reviews: &mut Reviews,
        io: &mut Io,
        cx: &mut Context<'_>,
    ) {
        self.stage = match (mem::replace(&mut self.stage, Stage::Idle), completion) {
            (Stage::Idle, _) => {
                self.began = Some(cx.now.instant);
                self.timer = None;
                self.era = Some(cx.pages.era);
                self.is_flawless = true;
                io.read(Job::Survey, TreeKey::Marker.key(), cx);
                Stage::ReadingMarker
            }
            (Stage::ReadingMarker, Completion::Read(_, marker)) => {
                reviews.begin_survey();
                // A forced recovery may have lost the marker.
                let may_have_pages = value_of(marker).is_some() || cx.epoch.forced_changes > 0;
                match own_share(cx).filter(|_| may_have_pages) {
                    Some(trees) => Stage::Listing(Listing::new(trees, None)),
                    None => self.rest(),
                }
            }
            (Stage::Listing(listing), Completion::Listed(page)) => {
                self.is_flawless &= page.is_complete;
                listing.add(page, reviews, cx)
            }
            (Stage::Listing(listing), _) => {
                self.note_failure();
                listing.end()
            }
            (Stage::Searching(mut search), completion) => {
                search.complete(completion, io, cx);
                self.stage_of_search(search, cx)
            }
            _ => {
                self.note_failure();
                self.rest()
            }
        };
    }

    /// Continues once the reviews and deletions have caught up.
    pub(super) fn resume(
        &mut self,
        reviews: &mut Reviews,
        deletions: &Deletions,
        io: &mut Io,
        cx: &mut Context<'_>,
    ) {
        match &mut self.stage {
            Stage::Listing(listing)
                if listing.next.is_some() && reviews.has_room() && deletions.has_room(cx) =>
            {
                io.list_tree_keys(Job::Survey, listing.next.take(), cx);
            }
            Stage::Reviewing { is_first_pass: true } if reviews.is_survey_done() => {
                self.stage = self.start_search(io, cx);
            }
            Stage::Reviewing { is_first_pass: false } if reviews.is_survey_done() => {
                self.stage = self.end(cx);
            }
            _ => {}
        }
    }

    fn start_search(&mut self, io: &mut Io, cx: &mut Context<'_>) -> Stage {
        let suspects = mem::take(&mut self.suspects);
        if suspects.is_empty() {
            return self.end(cx);
        }
        Stage::Searching(Search::start(suspects, io, cx))
    }

    fn stage_of_search(&mut self, search: Search, cx: &mut Context<'_>) -> Stage {
        if search.is_running() {
            return Stage::Searching(search);
        }
        let Some(roots) = search.into_roots() else {
            self.note_failure();
            return self.end(cx);
        };
        cx.pages.counters.searches += 1;
        let first = *roots.keys.first_key_value().expect("a search has suspects").0;
        let last = *roots.keys.last_key_value().expect("a search has suspects").0;
        Stage::Listing(Listing::new(first..=last, Some(roots)))
    }

    fn end(&mut self, cx: &mut Context<'_>) -> Stage {
        cx.pages.counters.surveys += 1;
        self.rest()
    }

    fn rest(&mut self) -> Stage {
        if self.is_flawless {
            self.surveyed_era = self.era;
            self.failures_in_new_era = None;
        } else if let Some(failures) = &mut self.failures_in_new_era {
            *failures += 1;
        }
        Stage::Idle
    }
}

impl Listing {
    fn new(trees: RangeInclusive<TreeId>, roots: Option<Roots>) -> Self {
        // The key of the previous tree's home sorts before its pages too, which the range then omits.
        let before = trees.start().0.checked_sub(1).map(TreeId);
        Self {
            next: Some(before.map_or(TreeKey::Marker, TreeKey::Home).key()),
            trees,
            roots,
            current: None,
        }
    }

    fn add(mut self, page: KeyList, reviews: &mut Reviews, cx: &Context<'_>) -> Stage {
        self.next = page.next;
        for (key, _) in &page.keys {
            let (tree, id) = match TreeKey::parse(key) {
                Some(TreeKey::Home(tree)) => (tree, None),
                Some(TreeKey::Page(address)) => (address.tree, Some(address.id)),
                _ => continue,
            };
            if tree > *self.trees.end() {
                self.next = None;
                break;
            }
            let is_full = |pages: &BTreeSet<_>| pages.len() > cx.limits.unused_pages / 2;
            if self.current.as_ref().is_some_and(|it| it.0 != tree || is_full(&it.1)) {
                self.review_current(reviews);
            }
            if self.trees.contains(&tree) {
                self.current.get_or_insert((tree, BTreeSet::new())).1.extend(id);
            }
        }
        if self.next.is_some() {
            return Stage::Listing(self);
        }
        self.review_current(reviews);
        self.end()
    }

    fn review_current(&mut self, reviews: &mut Reviews) {
        let Some((tree, pages)) = self.current.take() else { return };
        let cause = match &self.roots {
            None => Cause::FirstPass,
            Some(Roots { era, keys }) => {
                let Some(keys) = keys.get(&tree) else { return };
                Cause::SecondPass { era: *era, found: keys.clone() }
            }
        };
        reviews.note_listed(tree, pages, cause);
    }

    const fn end(&self) -> Stage {
        Stage::Reviewing { is_first_pass: self.roots.is_none() }
    }
}

/// The trees that this node surveys; `None` if it is not a member.
fn own_share(cx: &Context<'_>) -> Option<RangeInclusive<TreeId>> {
    let members = cx.ring.nodes().iter().map(|it| it.id);
    let up = BTreeSet::from_iter(members.filter(|it| *it == cx.id || cx.peers.is_up(*it)));
    let position = up.iter().position(|it| *it == cx.id)? as u128;
    let count = up.len() as u128;
    let width = u128::MAX / count;
    let end = if position + 1 == count { u128::MAX } else { (position + 1) * width - 1 };
    Some(TreeId(position * width)..=TreeId(end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Surroundings;

    #[test]
    fn surveys_stay_urgent_until_one_is_complete_in_the_current_era() {
        let mut surroundings = Surroundings::new(3);
        let cx = &mut surroundings.context();
        let mut survey = Survey::new(400);
        let mut reviews = Reviews::default();
        let mut io = Io::default();
        let no_marker = || Completion::Read(TreeKey::Marker.key(), None);
        for (era, expected_s, marker) in [
            (1, 5, Completion::Failed),
            (1, 30, Completion::Failed),
            (1, 60, Completion::Failed),
            (2, 5, no_marker()),
            (2, 600, Completion::Failed),
            (2, 600, no_marker()),
            (3, 5, no_marker()),
        ] {
            cx.pages.era = era;
            survey.hurry_if_era_is_new(cx);
            assert_eq!(survey.delay(Duration::from_mins(10), false).as_secs(), expected_s);
            survey.complete(Completion::Timer, &mut reviews, &mut io, cx);
            survey.complete(marker, &mut reviews, &mut io, cx);
        }
    }
}
