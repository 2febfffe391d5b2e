//! Connects the [trees](crate::trees) to the coordinator, and runs their requests.

use std::time::Duration;

use quorate_tree::TreeId;

use super::Node;
use crate::{
    Now, Rejection, Reply, TreeCounters,
    api::roots::RootRead,
    context::{Context, pages::PageUser, trees::Event},
    request::KeyRequest,
    trees::{Request, Trees},
};

/// How long a lost page is reported after it has last failed a request.
const LOSS_REPORT: Duration = Duration::from_hours(1);

impl Node {
    /// The counts of pages and flushes since the start, and the size of the cache.
    #[doc(hidden)]
    #[must_use]
    pub fn tree_counters(&self) -> TreeCounters {
        let pages = &self.environment.pages;
        TreeCounters { cache_bytes: pages.cache.bytes() as u64, ..pages.counters }
    }

    /// The trees for whose lost pages requests or flushes have recently failed on this node, newest first.
    #[doc(hidden)]
    pub fn damaged_trees(&self, now: Now) -> impl Iterator<Item = TreeId> {
        let damaged = self.environment.pages.damaged.iter();
        damaged.filter(move |it| now.instant < it.failed_at + LOSS_REPORT).map(|it| it.tree)
    }

    /// Sets [`ReadCommand::of_root`](crate::ReadCommand::of_root) for a read that will be part of an [`Input::Reads`](crate::Input::Reads).
    #[doc(hidden)]
    #[inline]
    pub fn read_root_as(&mut self, request: u64, wanted: RootRead) {
        if wanted != RootRead::Elements {
            self.environment.routing.delivery(request).of_root = wanted;
        }
    }

    pub(super) fn tree_event(&mut self, event: Event, now: Now) {
        match event {
            Event::Loaded { id, user: user @ (PageUser::Round | PageUser::Attempt) } => {
                self.coordinate(now, |it, cx| it.pages_loaded(id, user, cx));
            }
            event => self.with_trees(now, |it, cx| it.handle(event, cx)),
        }
    }

    /// Starts a request of the node itself, such as a [`Request::Key`], whatever the load is.
    pub(super) fn begin_own_request(&mut self, request: u64, body: KeyRequest, now: Now) {
        self.admission.admit_at_once(request);
        self.begin(request, body, now);
    }

    pub(super) fn tree_request_ended(&mut self, request: u64, reply: Reply, now: Now) {
        self.environment.routing.forget_delivery(request);
        self.large_requests.release(request, context!(self, now));
        self.with_trees(now, |it, cx| it.replied(request, reply, cx));
    }

    /// Calls the trees, and starts their requests.
    pub(super) fn with_trees(&mut self, now: Now, work: impl FnOnce(&mut Trees, &mut Context<'_>)) {
        work(&mut self.trees, context!(self, now));
        while let Some(request) = self.trees.poll_request() {
            match request {
                Request::Key(id, _) | Request::List(id, _) if !self.environment.epoch.is_member => {
                    self.environment.routing.reply(id, Rejection::NotAMember.into());
                }
                Request::Key(id, body) => self.begin_own_request(id, body, now),
                Request::List(id, list) => self.start_list(id, list, now),
                Request::Step(step) => self.coordinate(now, |it, cx| it.start_tree_step(*step, cx)),
                Request::ReadAgain { request, body, reply_bytes: 0 } => {
                    self.large_requests.release(request, context!(self, now));
                    self.submit(request, body, now);
                }
                Request::ReadAgain { request, body, reply_bytes } => {
                    self.large_requests.restart(request, body, reply_bytes, context!(self, now));
                }
            }
        }
    }

    /// Follows the changes of the cluster and of the free memory.
    pub(super) fn run_trees(&mut self, now: Now) {
        let cluster = self.cluster_id();
        let is_space_short = self.is_space_short();
        let cx = context!(self, now);
        let cache_bytes = cx.page_cache_bytes();
        self.trees.era.update(cluster, &self.incarnations, cx);
        cx.pages.cache.shrink_to(cache_bytes);
        cx.memory.lend_to_pages(cx.pages.cache.bytes() + self.trees.flush_bytes());
        cx.grant_page_memory();
        self.trees.schedule_survey(is_space_short, cx);
    }
}
