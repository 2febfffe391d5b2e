//! Records which pages a run of commands needs, and decides whether its results count.

use std::{cell::RefCell, collections::BTreeSet, rc::Rc, sync::Arc};

use crate::{
    address::TreeId,
    page::{Child, Page},
    source::{NeededPage, PageError, PageSource},
};

/// The access to pages for one run. Clones share their state, so that one reader serves all keys of a transaction.
///
/// Operations on collections do not fail. If one lacks a page, it omits those elements or skips its change. **No reply and no
/// changed root may be used unless [`check`](Self::check) succeeds afterward.**
#[derive(Clone)]
pub struct Reader(Rc<Run>);

struct Run {
    source: Arc<dyn PageSource>,
    max_bytes: usize,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    needed: BTreeSet<NeededPage>,
    needed_bytes: usize,
    /// The first error. After a missing page, the run may take a path that the real one will not, so later errors prove nothing.
    error: Option<RunError>,
}

/// Why the results of a run must be discarded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// A page is missing or unusable.
    #[error(transparent)]
    Page(#[from] PageError),
    /// The request must be divided.
    #[error("the request needs more than {max_bytes} bytes of pages")]
    TooManyPages {
        /// The limit of the reader.
        max_bytes: usize,
    },
}

impl Reader {
    /// Starts a run that may use pages with a total encoded size of `max_bytes`.
    #[must_use]
    pub fn new(source: Arc<dyn PageSource>, max_bytes: usize) -> Self {
        Self(Rc::new(Run { source, max_bytes, state: RefCell::default() }))
    }

    /// Whether all results so far are valid. A loop that waits for a change to take effect must end once they are not.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.0.state.borrow().error.is_none()
    }

    /// Checks that all results so far are valid.
    ///
    /// # Errors
    /// [`RunError`] if they are not. In a list of missing pages, the first is certainly needed, and the others probably.
    pub fn check(&self) -> Result<(), RunError> {
        self.0.state.borrow().error.clone().map_or(Ok(()), Err)
    }

    /// The pages that the run has used or missed, which fit in its limit. A repetition that has all of them gets further.
    #[must_use]
    pub fn needed(&self) -> Vec<NeededPage> {
        self.0.state.borrow().needed.iter().copied().collect()
    }

    pub(crate) fn max_bytes(&self) -> u64 {
        self.0.max_bytes as u64
    }

    pub(crate) fn fail(&self, error: impl Into<RunError>) {
        self.0.state.borrow_mut().error.get_or_insert(error.into());
    }

    pub(crate) fn exceed_limit(&self) {
        self.fail(RunError::TooManyPages { max_bytes: self.0.max_bytes });
    }

    /// Returns a page, or records why it cannot.
    pub(crate) fn load(&self, tree: TreeId, child: &Child) -> Option<&Page> {
        let needed = child.needed(tree);
        let is_new = !self.0.state.borrow().needed.contains(&needed);
        if is_new && !self.0.state.borrow_mut().admit(needed, self.0.max_bytes) {
            self.exceed_limit();
            return None;
        }
        let page = child.load(tree, &*self.0.source).map_err(|error| self.fail(error)).ok()?;
        if is_new && page.is_none() {
            self.0.state.borrow_mut().miss(needed);
        }
        page
    }
}

impl State {
    /// Counts a page toward the limit, if it fits.
    fn admit(&mut self, page: NeededPage, max_bytes: usize) -> bool {
        let fits = page.bytes <= max_bytes - self.needed_bytes;
        if fits {
            self.needed.insert(page);
            self.needed_bytes += page.bytes;
        }
        fits
    }

    fn miss(&mut self, page: NeededPage) {
        match &mut self.error {
            None => self.error = Some(PageError::Missing(vec![page]).into()),
            Some(RunError::Page(PageError::Missing(pages))) => pages.push(page),
            Some(_) => {}
        }
    }
}
