//! Finds out which pages of a tree are unused, by atomic reads: of its home, and then of the key that this names.
//!
//! The candidates were known before those reads, so none can belong to a later flush.
//!
//! | finding | unused candidates |
//! |---|---|
//! | the home names no key | all |
//! | the key has a root of this tree | those that it does not reach, except those of its open flush |
//! | the key has a sibling set, or a root that cannot be decoded | none |
//! | the key has anything else | the key is removed from the home, on the condition of its version, and the review starts again |
//!
//! After a recovery, a home can name several keys. A page is then unused if none of them reaches it.
//!
//! All of this assumes that the home names every key with a root. The [`Cause`] of a review says why it may assume that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_planted::planted;
use quorate_record::{Key, Record, Version};
use quorate_tree::{PageAddress, PageError, PageId, Root, Sweep, TreeId, Walk};

use super::{
    deletion::Garbage,
    io::{Completion, Io, value_of},
};
use crate::{
    Capacity,
    api::{
        roots::{root_value, sole_root},
        tree_keys::{Home, TreeKey},
    },
    context::{
        Context,
        ids::IdMap,
        pages::PageFault,
        trees::{Job, RootState},
    },
};

#[derive(Debug, Default)]
pub(super) struct Reviews {
    queue: VecDeque<(TreeId, Candidates, Cause)>,
    running: IdMap<Review>,
    /// The number of the queued and running reviews that a survey has asked for.
    for_survey: usize,
    surveys: Surveys,
}

/// The reason for a review, which decides whether it may rely on the home.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// A round or a flush of this node has left pages behind. The home counts if it exists, and is of the current era.
    Leftover,
    /// A survey looks for suspects. The home does not count, so the review deletes no page.
    FirstPass,
    /// A search in this era has `found` the keys with a root. The home counts once they were added to it.
    SecondPass { era: u32, found: Vec<Key> },
}

/// The results of the previous survey, and of this one.
#[derive(Debug, Default)]
struct Surveys {
    previous: SurveyResults,
    current: SurveyResults,
}

#[derive(Debug, Default)]
struct SurveyResults {
    /// For the trees without unused pages, a digest of their pages and their top page.
    clean: BTreeMap<TreeId, u64>,
    /// One unused page of each other tree that has a root.
    samples: BTreeSet<PageAddress>,
}

#[derive(Debug)]
enum Candidates {
    /// The pages that a survey has listed, or that a flush has written in vain.
    Listed(BTreeSet<PageId>),
    /// The pages of a root that a round has removed from its key.
    Removed(Walk),
}

#[derive(Debug)]
pub(super) enum Outcome {
    /// `roots` are those that the tree has.
    Swept { garbage: Garbage, roots: Vec<(Key, RootState)> },
    /// The tree seems to have unused pages, or its home is outdated. Only a search can tell.
    Suspect(TreeId),
    /// A request for a survey has failed.
    Failed,
}

#[derive(Debug)]
struct Review {
    id: u64,
    tree: TreeId,
    candidates: Candidates,
    cause: Cause,
    stage: Stage,
    /// The latest result of reading the home.
    home: Home,
    home_version: Option<Version>,
    /// The first keys of the home, whose roots have been walked. The next key is the current one.
    roots: Vec<(Key, RootState)>,
    /// What the latest read of the current key has found.
    found: Option<Finding>,
    /// Whether the current key had the root at an earlier read, whose record or a later one has been synced since.
    synced: Option<bool>,
    sweep: Option<Sweep>,
    /// The top page of a root whose walk has missed a page.
    broken_top: Option<PageId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    ReadingHome,
    /// The era and the keys of a search are being written to the home.
    Correcting,
    ReadingKey,
    Walking,
    Syncing,
    /// The current key has no root, and is being removed from the home.
    Clearing,
    /// A root may have moved from one of several keys to another between their reads.
    ReadingHomeAgain,
}

#[derive(Debug)]
struct Finding {
    version: Option<Version>,
    /// The state of the root, and the digest of the review, if the key has a root of this tree.
    root: Option<(RootState, u64)>,
}

/// What a review does after a completion.
enum Next {
    Wait,
    End(Option<Outcome>),
}

impl Reviews {
    /// Whether all reviews have started.
    pub(super) fn has_room(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) const fn is_survey_done(&self) -> bool {
        self.for_survey == 0
    }

    pub(super) fn note_removed(&mut self, root: &Root, cx: &mut Context<'_>) {
        if let Some(tree) =
            root.tree().filter(|_| !cx.is_full(Capacity::QueuedSweeps, self.queue.len()))
        {
            self.queue.push_back((tree, Candidates::Removed(Walk::new(root)), Cause::Leftover));
        }
    }

    pub(super) fn note_unpublished(
        &mut self,
        tree: TreeId,
        pages: BTreeSet<PageId>,
        cx: &mut Context<'_>,
    ) {
        if !cx.is_full(Capacity::QueuedSweeps, self.queue.len()) {
            self.note_listed(tree, pages, Cause::Leftover);
        }
    }

    pub(super) fn note_listed(&mut self, tree: TreeId, pages: BTreeSet<PageId>, cause: Cause) {
        self.for_survey += usize::from(cause != Cause::Leftover);
        self.queue.push_back((tree, Candidates::Listed(pages), cause));
    }

    /// Forgets the trees that the previous survey has not seen.
    pub(super) fn begin_survey(&mut self) {
        self.surveys.previous = std::mem::take(&mut self.surveys.current);
    }

    pub(super) fn start_ready(&mut self, io: &mut Io, cx: &mut Context<'_>) {
        while !self.queue.is_empty() && !cx.is_full(Capacity::RunningSweeps, self.running.len()) {
            let (tree, candidates, cause) = self.queue.pop_front().expect("there is one");
            let mut review = Review::new(cx.fresh_id(), tree, candidates, cause);
            review.read_home(Stage::ReadingHome, io, cx);
            self.running.insert(review.id, review);
        }
    }

    pub(super) fn complete(
        &mut self,
        id: u64,
        completion: Completion,
        io: &mut Io,
        cx: &mut Context<'_>,
    ) -> Option<Outcome> {
        let Next::End(outcome) =
            self.running.get_mut(&id)?.complete(completion, &mut self.surveys, io, cx)
        else {
            return None;
        };
        let review = self.running.remove(&id).expect("it was running");
        self.for_survey -= usize::from(review.cause != Cause::Leftover);
        io.release(id, cx);
        outcome
    }
}

impl Review {
    const fn new(id: u64, tree: TreeId, candidates: Candidates, cause: Cause) -> Self {
        Self {
            id,
            tree,
            candidates,
            cause,
            stage: Stage::ReadingHome,
            home: Home::absent(tree),
            home_version: None,
            roots: Vec::new(),
            found: None,
            synced: None,
            sweep: None,
            broken_top: None,
        }
    }

    fn complete(
        &mut self,
        completion: Completion,
        surveys: &mut Surveys,
        io: &mut Io,
        cx: &mut Context<'_>,
    ) -> Next {
        match (self.stage, completion) {
            (_, Completion::Failed) if self.cause != Cause::Leftover => {
                Next::End(Some(Outcome::Failed))
            }
            (Stage::ReadingHome, Completion::Read(_, home)) => self.home_read(home, io, cx),
            (Stage::Correcting, Completion::Written(..)) => {
                self.forget_found_keys();
                self.read_home(Stage::ReadingHome, io, cx)
            }
            // A rename has changed the home.
            (Stage::Correcting, Completion::Kept(..)) => self.read_home(Stage::ReadingHome, io, cx),
            _ if !self.is_of_current_era(cx) => Next::End(None),
            (Stage::ReadingKey, Completion::Read(_, record)) => {
                self.key_read(record, surveys, io, cx)
            }
            (Stage::Walking, Completion::Loaded) => self.walk(surveys, io, cx),
            // A power failure may have undone the record before the sync, which has then found a later one of another history.
            (Stage::Syncing, Completion::Synced { was_needed }) => {
                self.synced = self.found.as_ref().map(|it| it.root.is_some());
                planted!(SweepIgnoresPowerFailure, return self.end_key(surveys, io, cx));
                if was_needed { self.read_key(io, cx) } else { self.end_key(surveys, io, cx) }
            }
            (Stage::Clearing, Completion::Written(..)) if self.home.keys.is_empty() => {
                self.sweep_all(cx)
            }
            // After `Kept`, the tree has moved to another key, or another review has changed the home.
            (Stage::Clearing, Completion::Written(..) | Completion::Kept(..)) => {
                planted!(SweepIgnoresChangedHome, return self.sweep_all(cx));
                self.read_home(Stage::ReadingHome, io, cx)
            }
            (Stage::ReadingHomeAgain, Completion::Read(_, home)) => {
                if value_of(home).map(|it| it.0) == self.home_version {
                    self.end_with_roots(surveys, cx)
                } else {
                    Next::End(None)
                }
            }
            _ => Next::End(None),
        }
    }

    fn read_home(&mut self, stage: Stage, io: &mut Io, cx: &mut Context<'_>) -> Next {
        self.stage = stage;
        io.read(Job::Review(self.id), TreeKey::Home(self.tree).key(), cx);
        Next::Wait
    }

    fn home_read(&mut self, record: Option<Record>, io: &mut Io, cx: &mut Context<'_>) -> Next {
        let (version, value) = value_of(record).unzip();
        self.home = Home::of(self.tree, value.as_deref());
        self.home_version = version;
        self.roots.clear();
        self.synced = None;
        let has_pages = !matches!(&self.candidates, Candidates::Listed(it) if it.is_empty());
        match &self.cause {
            Cause::Leftover => {
                let mut has_home = version.is_some();
                planted!(MissingHomeTrusted, has_home = true);
                if !has_home || !self.is_of_current_era(cx) {
                    return Next::End(None);
                }
            }
            // A home without keys has stayed until now for the pages of a flush that was still running.
            Cause::FirstPass if self.home.keys.is_empty() && !has_pages => {
                if version.is_some() {
                    let expected = (TreeKey::Home(self.tree).key(), version);
                    io.replace(Job::Review(cx.fresh_id()), expected, None, cx);
                }
                return Next::End(None);
            }
            Cause::FirstPass if self.home.keys.is_empty() || !self.is_of_current_era(cx) => {
                return self.suspect();
            }
            Cause::FirstPass => {}
            Cause::SecondPass { era, .. } if *era != cx.pages.era => return Next::End(None),
            Cause::SecondPass { era, found } => {
                let mut corrected = Home { era: *era, keys: self.home.keys.clone() };
                corrected
                    .keys
                    .extend(found.iter().filter(|it| !self.home.keys.contains(it)).cloned());
                planted!(SurveyTrustsHome, corrected.keys.clone_from(&self.home.keys));
                if corrected != self.home {
                    self.home = corrected;
                    return self.write_home(Stage::Correcting, io, cx);
                }
                self.forget_found_keys();
            }
        }
        if self.home.keys.is_empty() { self.sweep_all(cx) } else { self.read_key(io, cx) }
    }

    /// Called once the home has the keys of the search. A key that has lost its root since must not be added again.
    fn forget_found_keys(&mut self) {
        if let Cause::SecondPass { found, .. } = &mut self.cause {
            found.clear();
        }
    }

    /// Writes the home, unless it has changed since it was read.
    fn write_home(&mut self, stage: Stage, io: &mut Io, cx: &mut Context<'_>) -> Next {
        self.stage = stage;
        let expected = (TreeKey::Home(self.tree).key(), self.home_version);
        io.replace(Job::Review(self.id), expected, Some(self.home.encode()), cx);
        Next::Wait
    }

    fn is_of_current_era(&self, cx: &Context<'_>) -> bool {
        planted!(HomeOfEarlierEraTrusted, return true);
        self.home.era == cx.pages.era
    }

    const fn suspect(&self) -> Next {
        Next::End(Some(Outcome::Suspect(self.tree)))
    }

    fn key(&self) -> Key {
        self.home.keys[self.roots.len()].clone()
    }

    fn read_key(&mut self, io: &mut Io, cx: &mut Context<'_>) -> Next {
        self.stage = Stage::ReadingKey;
        io.read_root(Job::Review(self.id), self.key(), cx);
        Next::Wait
    }

    fn key_read(
        &mut self,
        record: Option<Record>,
        surveys: &mut Surveys,
        io: &mut Io,
        cx: &mut Context<'_>,
    ) -> Next {
        let version = record.as_ref().map(|it| it.version);
        let root = record.as_ref().and_then(sole_root);
        if root.is_none()
            && record.is_some_and(|it| it.is_sibling_set() || root_value(&it).is_some())
        {
            return Next::End(None);
        }
        let Some(root) = root.filter(|it| it.tree() == Some(self.tree)) else {
            self.found = Some(Finding { version, root: None });
            return self.sync(surveys, io, cx);
        };
        // If the top page is the same, the page that the walk has missed is lost, and not replaced.
        let is_broken = self.broken_top.is_some() && self.broken_top == root.top();
        let (Candidates::Listed(listed), false) = (&self.candidates, is_broken) else {
            return Next::End(None);
        };
        let state = RootState::of(&root, root.size_bytes(), &cx.requests.trees);
        let digest = digest(listed, &root);
        self.found = Some(Finding { version, root: Some((state, digest)) });
        if self.home.keys.len() == 1 && surveys.previous.clean.get(&self.tree) == Some(&digest) {
            self.candidates = Candidates::Listed(BTreeSet::new());
            surveys.current.clean.insert(self.tree, digest);
            return self.end_key(surveys, io, cx);
        }
        match &mut self.sweep {
            Some(sweep) => sweep.restart(&root),
            None => self.sweep = Some(Sweep::new(listed.clone(), &root)),
        }
        self.walk(surveys, io, cx)
    }

    fn walk(&mut self, surveys: &mut Surveys, io: &mut Io, cx: &mut Context<'_>) -> Next {
        let (state, digest) = self.found.as_ref().and_then(|it| it.root).expect("it has a root");
        let pages = cx.page_access(self.id);
        let sweep = self.sweep.as_mut().expect("it has begun");
        match sweep.poll(&pages).map_err(|error| (pages.judge(&error), error)) {
            Ok(unused) => {
                let is_clean = unused.is_empty();
                self.candidates = Candidates::Listed(unused);
                if !is_clean {
                    return self.sync(surveys, io, cx);
                }
                if self.home.keys.len() == 1 {
                    surveys.current.clean.insert(self.tree, digest);
                }
                self.end_key(surveys, io, cx)
            }
            Err((Ok(()), PageError::Missing(needed))) => {
                self.stage = Stage::Walking;
                io.load(Job::Review(self.id), self.id, needed, cx);
                Next::Wait
            }
            // A flush has probably replaced the page.
            Err((Err(PageFault::Lost), _)) => {
                self.broken_top = state.top;
                io.release(self.id, cx);
                self.read_home(Stage::ReadingHome, io, cx)
            }
            Err(_) => Next::End(None),
        }
    }

    /// Makes the finding durable, because pages are about to be deleted on its word.
    fn sync(&mut self, surveys: &mut Surveys, io: &mut Io, cx: &mut Context<'_>) -> Next {
        let Finding { version, root } = self.found.as_ref().expect("the key was read");
        if self.cause == Cause::FirstPass || self.synced == Some(root.is_some()) {
            return self.end_key(surveys, io, cx);
        }
        self.stage = Stage::Syncing;
        io.sync(Job::Review(self.id), Vec::from_iter(version.map(|it| (self.key(), it))), cx);
        Next::Wait
    }

    /// Acts on a durable finding.
    fn end_key(&mut self, surveys: &mut Surveys, io: &mut Io, cx: &mut Context<'_>) -> Next {
        self.synced = None;
        let Some((state, _)) = self.found.take().and_then(|it| it.root) else {
            if self.cause == Cause::FirstPass {
                return self.suspect();
            }
            self.home.keys.remove(self.roots.len());
            return self.write_home(Stage::Clearing, io, cx);
        };
        self.roots.push((self.key(), state));
        match self.home.keys.len() {
            1 => self.end_with_roots(surveys, cx),
            keys if self.roots.len() < keys => self.read_key(io, cx),
            _ => self.read_home(Stage::ReadingHomeAgain, io, cx),
        }
    }

    /// Ends after the roots under all keys of the home have been walked.
    fn end_with_roots(&mut self, surveys: &mut Surveys, cx: &Context<'_>) -> Next {
        if let (Cause::FirstPass, Candidates::Listed(unused)) = (&self.cause, &mut self.candidates)
        {
            // A busy tree always has unused pages that some node is about to delete. Only those that stay are worth a search.
            let address = |&id| PageAddress { tree: self.tree, id };
            if unused.iter().any(|it| surveys.previous.samples.contains(&address(it))) {
                return self.suspect();
            }
            surveys.current.samples.extend(unused.first().map(address));
            unused.clear();
        }
        self.sweep_unreached(cx)
    }

    fn sweep_all(&mut self, cx: &Context<'_>) -> Next {
        assert_ne!(self.cause, Cause::FirstPass, "a survey deletes nothing before its search");
        self.roots.clear();
        self.sweep_unreached(cx)
    }

    /// Ends with the candidates that remain.
    fn sweep_unreached(&mut self, cx: &Context<'_>) -> Next {
        let garbage = match &mut self.candidates {
            Candidates::Listed(pages) => Garbage::new(self.tree, std::mem::take(pages), None, cx),
            Candidates::Removed(walk) => {
                Garbage::new(self.tree, [], Some(std::mem::take(walk)), cx)
            }
        };
        Next::End(Some(Outcome::Swept { garbage, roots: std::mem::take(&mut self.roots) }))
    }
}

/// Two reviews with the same digest have the same result.
fn digest(listed: &BTreeSet<PageId>, root: &Root) -> u64 {
    let open = root.open_flush().map(|flush| PageId { flush, number: usize::MAX });
    listed.iter().copied().chain(root.top()).chain(open).fold(
        0,
        |digest, PageId { flush, number }| {
            let parts = [&digest.to_le_bytes()[..], &flush.0.to_le_bytes(), &number.to_le_bytes()];
            quorate_ring::token(&parts.concat())
        },
    )
}
