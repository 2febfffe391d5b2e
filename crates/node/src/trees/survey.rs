//! Lists the pages of all trees at intervals, and has each tree [reviewed](super::review).
//!
//! That finds the pages of failed flushes, of roots that have expired or were overwritten outside a round, and those that a node has
//! forgotten in a restart. The nodes that are up divide the trees by their ids. It does no harm if they disagree about that,
//! or if a list is incomplete.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    time::Instant,
};

use bytes::Bytes;
use quorate_record::{Key, Version};
use quorate_tree::internal::{PageId, TreeId};

use super::{
    deletion::Deletions,
    io::{Completion, Io, Job, value_of},
    review::Reviews,
    search::Search,
};
use crate::{
    KeyList,
    api::tree_keys::{TREE_PREFIX, TreeKey},
    context::Context,
};

/// Surveys are this many times as frequent while a node is short of space.
const SHORTAGE_FACTOR: u32 = 20;

#[derive(Debug)]
pub(super) struct Survey {
    stage: Stage,
    /// The start of the latest survey, or of the node.
    began: Option<Instant>,
    timer: Option<Instant>,
    /// The fraction of the interval, in thousandths, after which the first survey starts. Nodes often start together.
    first_permille: Option<u32>,
    /// The trees whose roots may be anywhere, with the versions of their homes.
    untrusted: BTreeMap<TreeId, Option<Version>>,
    /// A search that fails continues after the next survey.
    search: Option<Search>,
}

#[derive(Debug)]
enum Stage {
    Idle,
    /// Listing keys needs an index, which a cluster without trees should not have to build.
    ReadingMarker,
    Listing(Listing),
    /// The last reviews are running.
    Reviewing,
    Searching,
}

#[derive(Debug)]
struct Listing {
    trees: RangeInclusive<TreeId>,
    /// The key after which the next list starts; `None` while one is open.
    next: Option<Key>,
    /// The last tree, whose pages may continue in the next list.
    current: Option<(TreeId, BTreeSet<PageId>)>,
}

impl Survey {
    pub(super) fn new(seed: u64) -> Self {
        let first_permille = u32::try_from(100 + seed % 900).ok();
        Self {
            stage: Stage::Idle,
            began: None,
            timer: None,
            first_permille,
            untrusted: BTreeMap::new(),
            search: None,
        }
    }

    pub(super) fn schedule(&mut self, is_space_short: bool, cx: &mut Context<'_>) {
        if !matches!(self.stage, Stage::Idle) || !cx.has_trees() {
            return;
        }
        let factor = if is_space_short { SHORTAGE_FACTOR } else { 1 };
        let interval = cx.requests.trees.survey_interval / factor;
        let delay = interval / 1_000 * self.first_permille.unwrap_or(1_000);
        let at = *self.began.get_or_insert(cx.now.instant) + delay;
        cx.replace_timer(&mut self.timer, at, Job::Survey.timer());
    }

    pub(super) fn note_untrusted(&mut self, tree: TreeId, home: Option<Version>) {
        self.untrusted.insert(tree, home);
    }

    pub(super) fn complete(
        &mut self,
        completion: Completion,
        reviews: &mut Reviews,
        io: &mut Io,
        cx: &mut Context<'_>,
    ) {
        self.stage = match (std::mem::replace(&mut self.stage, Stage::Idle), completion) {
            (Stage::Idle, _) => {
                (self.began, self.timer, self.first_permille) = (Some(cx.now.instant), None, None);
                io.read(Job::Survey, TreeKey::Marker.key(), cx);
                Stage::ReadingMarker
            }
            (Stage::ReadingMarker, Completion::Read(_, marker)) => {
                reviews.begin_survey();
                // A forced recovery may have lost the marker.
                let may_have_pages = value_of(marker).is_some() || cx.epoch.forced_changes > 0;
                own_share(cx)
                    .filter(|_| may_have_pages)
                    .map_or(Stage::Idle, |it| Stage::Listing(Listing::new(it)))
            }
            (Stage::Listing(listing), Completion::Listed(page)) => listing.add(page, reviews, cx),
            (Stage::Searching, completion) => {
                self.search.as_mut().expect("it is running").complete(completion, io, cx);
                self.stage_of_search(cx)
            }
            (Stage::Listing(_), _) => Stage::Reviewing,
            _ => Stage::Idle,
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
                io.list(Job::Survey, Bytes::from_static(TREE_PREFIX), listing.next.take(), cx);
            }
            Stage::Reviewing if reviews.is_idle() => {
                cx.pages.counters.surveys += 1;
                let untrusted = std::mem::take(&mut self.untrusted);
                self.search.get_or_insert_with(|| Search::new(untrusted, cx)).start(io, cx);
                self.stage = self.stage_of_search(cx);
            }
            _ => {}
        }
    }

    fn stage_of_search(&mut self, cx: &Context<'_>) -> Stage {
        if self.search.as_ref().is_some_and(Search::is_running) {
            return Stage::Searching;
        }
        self.search.take_if(|it| it.is_over(cx));
        Stage::Idle
    }
}

impl Listing {
    fn new(trees: RangeInclusive<TreeId>) -> Self {
        // The key of the previous tree's home sorts before its pages too, which the range then omits.
        let before = trees.start().0.checked_sub(1).map(TreeId);
        Self {
            next: Some(before.map_or(TreeKey::Marker, TreeKey::Home).key()),
            trees,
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
            if let Some((tree, pages)) = self.current.take_if(|it| it.0 != tree || is_full(&it.1)) {
                reviews.note_listed(tree, pages);
            }
            if self.trees.contains(&tree) {
                self.current.get_or_insert((tree, BTreeSet::new())).1.extend(id);
            }
        }
        if self.next.is_some() {
            return Stage::Listing(self);
        }
        self.current.into_iter().for_each(|(tree, pages)| reviews.note_listed(tree, pages));
        Stage::Reviewing
    }
}

/// The trees that this node surveys; `None` if it is not a member.
fn own_share(cx: &Context<'_>) -> Option<RangeInclusive<TreeId>> {
    let members = cx.ring.nodes().iter().map(|it| it.id);
    let up = BTreeSet::from_iter(members.filter(|it| *it == cx.id || cx.peers.is_up(*it)));
    let (position, count) = (up.iter().position(|it| *it == cx.id)? as u128, up.len() as u128);
    let width = u128::MAX / count;
    let end = if position + 1 == count { u128::MAX } else { (position + 1) * width - 1 };
    Some(TreeId(position * width)..=TreeId(end))
}
