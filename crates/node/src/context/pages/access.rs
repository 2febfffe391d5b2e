//! Runs commands with the pages that are in memory, on any thread, and notes which others they need.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use quorate_planted::planted;
use quorate_quorum::GetError;
use quorate_record::Record;
use quorate_redis::{Completion, Environment, ErrorKind, Paging, Reply, Threshold};
use quorate_tree::{
    NeededPage, Page, PageAddress, PageError, PageId, PageSource, Reader, RunError,
};

use super::cache::Snapshot;
use crate::{Refusal, Reply as NodeReply, RequestFailure, api::roots::sole_root};

/// Once the operations of a round or a pass need this much, the remaining ones wait for the next.
const SHARED_BYTES: usize = 16 << 20;

/// Why a page could not be fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// An atomic read has not found it. That is an error only if the root is still current afterward.
    Deleted,
    /// No owner has returned it in time.
    Unavailable(GetError),
}

/// The pages and the limits of one evaluation.
#[derive(Clone)]
pub(crate) struct PageAccess {
    pub(super) source: Arc<Source>,
    pub(super) max_bytes: usize,
    pub(super) threshold: Option<Threshold>,
    /// The top pages of the roots that cannot be flushed.
    pub(super) broken_tops: Vec<PageId>,
    /// See [`TreeSettings::full_root_bytes`](crate::internal::TreeSettings::full_root_bytes).
    pub(crate) full_root_bytes: usize,
    /// The cluster's limits when the evaluation began.
    pub(crate) limits: quorate_redis::TransactionLimits,
}

#[derive(Clone, Debug)]
pub(super) struct Source {
    pub(super) cached: Snapshot,
    /// The pages that were loaded for this evaluation, which may not fit in the cache.
    pub(super) held: Arc<BTreeMap<PageAddress, Arc<Page>>>,
    pub(super) absent: BTreeMap<PageAddress, Absence>,
}

/// The pages that an evaluation has used or missed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PageUsage {
    pub(crate) needed: BTreeSet<NeededPage>,
    pub(crate) bytes: usize,
    /// Whether the whole evaluation must be discarded, and repeated with these pages.
    pub(crate) has_missed: bool,
    /// Whether a request has failed because it needs too many pages.
    pub(crate) has_too_many: bool,
    /// The page for whose loss a request has failed.
    pub(crate) lost: Option<PageAddress>,
}

/// Why a request cannot run, whatever is fetched for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PageFault {
    Lost,
    Unavailable(GetError),
    TooManyPages { max_bytes: usize },
}

impl PageAccess {
    /// Runs one request. Returns its result, and whether that counts.
    pub(crate) fn run<T>(
        &self,
        environment: &Environment<'_>,
        usage: &mut PageUsage,
        request: impl FnOnce(&Environment<'_>) -> T,
    ) -> (T, Result<Validity, PageFault>) {
        let reader = Reader::new(Arc::<Source>::clone(&self.source), self.max_bytes);
        let paging = Paging { reader, threshold: self.threshold };
        let mut environment = *environment;
        environment.paging = Some(&paging);
        environment.limits = self.limits;
        let result = request(&environment);
        let checked = paging.reader.check();
        let validity = match checked {
            Ok(()) => Ok(Validity::Valid),
            Err(RunError::TooManyPages { max_bytes }) => Err(PageFault::TooManyPages { max_bytes }),
            Err(RunError::Page(ref error)) => self.judge(error).map(|()| Validity::LacksPages),
        };
        planted!(IncompleteRunCounts, return (result, validity.map(|_| Validity::Valid)));
        if let (Err(PageFault::Lost), Err(RunError::Page(error))) = (validity, &checked) {
            usage.lost = page_of(error);
        }
        usage.has_too_many |= matches!(validity, Err(PageFault::TooManyPages { .. }));
        // The pages of a failed request count too. If another request misses a page, this one runs again, and needs them to fail.
        usage.add(paging.reader.needed(), validity.unwrap_or(Validity::Valid));
        (result, validity)
    }

    /// Checks that a load could remove the cause of an error.
    pub(crate) fn judge(&self, error: &PageError) -> Result<(), PageFault> {
        let PageError::Missing(pages) = error else { return Err(PageFault::Lost) };
        match self.source.absent.get(&pages[0].address) {
            None => Ok(()),
            Some(Absence::Deleted) => Err(PageFault::Lost),
            Some(Absence::Unavailable(error)) => Err(PageFault::Unavailable(*error)),
        }
    }

    /// Checks that a flush can make room in a full root, so that a write may wait for it.
    pub(crate) fn check_flush(&self, full: &Record) -> Result<(), PageFault> {
        let is_broken = |top: &PageId| sole_root(full).and_then(|it| it.top()) == Some(*top);
        if self.broken_tops.iter().any(is_broken) { Err(PageFault::Lost) } else { Ok(()) }
    }

    /// Whether a record has a root that is too large to store again for each lock or update, and that a flush can shrink.
    pub(crate) fn must_flush_first(&self, record: &Record) -> bool {
        crate::api::roots::has_oversized_root(record, self.full_root_bytes)
            && self.check_flush(record).is_ok()
    }

    /// Adds pages that were found to be deleted before the roots were read.
    pub(crate) fn with_deleted(mut self, pages: impl IntoIterator<Item = PageAddress>) -> Self {
        for page in pages {
            Arc::make_mut(&mut self.source).absent.insert(page, Absence::Deleted);
        }
        self
    }

    /// The pages that were found to be deleted.
    pub(crate) fn deleted(&self) -> impl Iterator<Item = PageAddress> {
        self.source.absent.iter().filter(|(_, it)| **it == Absence::Deleted).map(|(page, _)| *page)
    }
}

/// Whether the result of a run counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Validity {
    Valid,
    LacksPages,
}

fn page_of(error: &PageError) -> Option<PageAddress> {
    match error {
        PageError::Missing(pages) => Some(pages[0].address),
        PageError::Damaged(page) => Some(*page),
        PageError::Inconsistent => None,
    }
}

impl PageUsage {
    fn add(&mut self, pages: Vec<NeededPage>, validity: Validity) {
        self.has_missed |= validity == Validity::LacksPages;
        for page in pages {
            self.bytes += if self.needed.insert(page) { page.bytes } else { 0 };
        }
    }

    /// Whether no further request should join the evaluation.
    pub(crate) fn is_full(&self, access: &PageAccess) -> bool {
        self.bytes > SHARED_BYTES.min(access.max_bytes / 4)
    }
}

impl PageFault {
    /// The ending of a Redis client's request. `key` names the collection, if only one can be the cause.
    pub(crate) fn completion(self, key: Option<&[u8]>) -> Completion {
        match self {
            Self::Unavailable(_) => Completion::Rejected(unavailable_error()),
            other => Completion::Aborted(other.error(key)),
        }
    }

    /// Whether this is the [ending](Self::completion) of a request whose node could not fetch a page.
    pub(crate) fn is_unavailable(completion: &Completion) -> bool {
        matches!(completion, Completion::Rejected(error) if error.error_kind() == Some(ErrorKind::PageUnavailable))
    }

    /// The error for a fault that a retry would not remove.
    pub(crate) fn error(self, key: Option<&[u8]>) -> Reply {
        let collection = match key {
            Some(key) => format!("'{}'", key[..key.len().min(128)].escape_ascii()),
            None => "a collection".to_owned(),
        };
        let message = match self {
            Self::TooManyPages { max_bytes } => format!(
                "the request would read more than {} MiB of {collection}, and nothing was written; do it in parts, with fewer \
                 elements, a smaller range or a scan",
                max_bytes >> 20
            ),
            _ => format!(
                "a page of {collection} is lost or damaged; save the rest with `quorate export`, or restore or delete the key"
            ),
        };
        Reply::store_error(message)
    }

    /// The failure of a read that is not from a Redis client.
    pub(crate) fn read_failure(self) -> NodeReply {
        match self {
            Self::Lost => Refusal::Damaged.into(),
            Self::Unavailable(error) => {
                NodeReply::ReadFailed(RequestFailure::new(error, None, false))
            }
            Self::TooManyPages { .. } => Refusal::Overloaded.into(),
        }
    }
}

fn unavailable_error() -> Reply {
    let message = "no replica has returned a page of the collection in time; nothing was written";
    Reply::error("TRYAGAIN", message).with_kind(ErrorKind::PageUnavailable)
}

impl PageSource for Source {
    fn page(&self, address: &PageAddress) -> Option<&Page> {
        self.held.page(address).or_else(|| self.cached.page(address))
    }
}

impl PageSource for PageAccess {
    fn page(&self, address: &PageAddress) -> Option<&Page> {
        self.source.page(address)
    }
}

/// Pages never change, so two jobs that differ only in these have the same meaning.
impl PartialEq for PageAccess {
    fn eq(&self, other: &Self) -> bool {
        self.source.absent == other.source.absent
    }
}

impl Eq for PageAccess {}

impl fmt::Debug for PageAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "PageAccess({} held, {} absent)",
            self.source.held.len(),
            self.source.absent.len()
        )
    }
}
