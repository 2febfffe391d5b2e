//! Extension messages, as the driver reports and carries them out, and the level of the cluster.

use quorate_layout::Question;
use quorate_quorum::{Condition, Failure};
use quorate_record::{Key, NodeId, Version};

use super::Node;
use crate::{
    ClientRequest, ExtensionAction, ExtensionEvent, ExtensionMessage, ExtensionRequest,
    ExtensionResponse, ExtensionStoreReply, Level, Levels, ListRequest, Now, PromiseTable, Refusal,
    WaitRequest, WriteDetails,
    conditional::Asked,
    context::Environment,
    layout::DeferredRequest,
    promises::{self, adoption},
    routing::{Answer, Origin, StoreWaiter, Waiter},
};

impl Node {
    /// Says that the driver carries out [`ExtensionAction`]s, and what the node's data folder says of levels. To be called
    /// before any event. Without it the node behaves as in versions that had no extensions.
    pub fn extend(&mut self, levels: Levels) {
        self.environment.routing.extend();
        self.level.start(levels);
        self.note_level();
    }

    /// The next extension action; `None` until another event has been handled. To be polled when
    /// [`poll_action`](Self::poll_action) gives nothing any more.
    pub fn poll_extension(&mut self) -> Option<ExtensionAction> {
        self.environment.routing.poll_extension()
    }

    /// Takes in one extension event.
    pub fn handle_extension(&mut self, event: ExtensionEvent, now: Now) {
        match event {
            ExtensionEvent::Received { from, via, message } => {
                self.receive_extension_in(0, from, via, message, now);
            }
            ExtensionEvent::Unsent { to, id } => {
                if self.is_call_to(id, to) {
                    self.end_call(id, Err(Failure::Refused), now);
                }
            }
            ExtensionEvent::Unsupported { to, id } => {
                self.answered(to, id, Answer::Extension(ExtensionResponse::Unsupported), now);
            }
            ExtensionEvent::Stored { id, reply } => {
                let changed = self.environment.routing.end_change(id);
                if let Some(waiter) = self.environment.routing.end_store(id) {
                    self.extension_stored(waiter, reply, now);
                }
                if let Some(key) = changed {
                    self.waits.stored(&key, context!(self, now));
                }
            }
        }
        self.settle(now);
    }

    /// Which formats and messages the cluster may use; [`Level::OLDEST`] if the driver does not support levels.
    #[must_use]
    pub fn level(&self) -> Level {
        self.level.reached()
    }

    /// Has all nodes rise to the newest level, as an operator wishes. Then the upgrade cannot be taken back. Ends in
    /// [`ExtensionAction::UpgradeEnded`] with this `request`.
    pub fn finish_upgrade(&mut self, request: u64, now: Now) {
        self.level.finish(request, context!(self, now));
        self.settle(now);
    }

    /// Has the node coordinate a write that takes effect only if `condition` holds. `body` must be an atomic write with
    /// majorities as quorum. Ends in [`Action::Reply`](crate::Action::Reply) or [`ExtensionAction::Reply`] with this `request`.
    ///
    /// Without [`extend`](Self::extend), or before the cluster has reached the level for it, the write fails.
    pub fn write_if(
        &mut self,
        request: u64,
        body: ClientRequest,
        condition: Condition<Version>,
        now: Now,
    ) {
        let details = WriteDetails { condition: Some(condition), ..WriteDetails::default() };
        self.write_with(request, body, details, now);
    }

    /// Has the node coordinate a write with these details. Without a condition or a TTL it ends in
    /// [`Action::Reply`](crate::Action::Reply), otherwise like [`write_if`](Self::write_if).
    ///
    /// The write fails if the cluster has not reached the [level](Self::level) for them. A media type is left out instead.
    pub fn write_with(
        &mut self,
        request: u64,
        body: ClientRequest,
        details: WriteDetails,
        now: Now,
    ) {
        let details = Some(Box::new(details));
        self.ask_and_settle(request, Asked { body, details, is_whole: false }, now);
    }

    /// Has the node coordinate a read. It ends in [`Action::Reply`](crate::Action::Reply), and the record in it has its
    /// attributes, which [`into_written`](quorate_record::Record::into_written) takes off.
    pub fn read_whole(&mut self, request: u64, body: ClientRequest, now: Now) {
        self.ask_and_settle(request, Asked { body, details: None, is_whole: true }, now);
    }

    fn ask_and_settle(&mut self, request: u64, asked: Asked, now: Now) {
        match self.client_asked(request, asked, now) {
            true => self.settle_request(now),
            false => self.settle(now),
        }
    }

    /// Has the node list keys. Ends in [`ExtensionAction::Listed`] with this `request`, within the timeout.
    pub fn list_keys(&mut self, request: u64, asked: ListRequest, now: Now) {
        self.lists.start(request, asked, context!(self, now));
        self.settle(now);
    }

    /// Has the node say when something may have changed for a key. Ends in [`ExtensionAction::Woken`] with this `request`, also
    /// when the time is over.
    pub fn wait_for_change(&mut self, request: u64, asked: &WaitRequest, now: Now) {
        self.waits.start(request, asked, context!(self, now));
        self.settle(now);
    }

    /// Whether the cluster has reached the level at which there are [conditional writes](Self::write_if).
    #[must_use]
    pub fn has_conditions(&self) -> bool {
        self.environment.has_promises
    }

    /// The level may have risen.
    pub(super) fn note_level(&mut self) {
        let Environment { level, epoch, has_promises, .. } = &mut self.environment;
        // A node in a later epoch has reached the level for it, whatever its disk says.
        let least = if epoch.number > 0 { Level::LAYOUTS } else { Level::OLDEST };
        *level = self.level.reached().max(least);
        *has_promises = *level >= Level::PROMISES;
        if *has_promises || self.level.heard() >= Level::PROMISES {
            self.incarnations.expect_promises();
        }
    }

    pub(super) fn extension_received(
        &mut self,
        from: NodeId,
        via: u64,
        message: ExtensionMessage,
        now: Now,
    ) {
        match message {
            ExtensionMessage::Request { id, time_left, body } => {
                self.environment.peers.spoke(from, now.instant);
                let origin = Origin::Peer { node: from, via, id };
                if time_left.is_zero() {
                    let refusal = ExtensionResponse::Refused(Refusal::TooLate);
                    self.environment.routing.respond_extension(origin, refusal);
                } else {
                    self.serve_extension(origin, body, now);
                }
            }
            ExtensionMessage::Response { id, notes: fence, body } => {
                self.environment.peers.heard(from, now.instant);
                self.answer_received(from, id, fence, Answer::Extension(body), now);
            }
        }
    }

    pub(super) fn serve_extension(&mut self, origin: Origin, body: ExtensionRequest, now: Now) {
        let cx = context!(self, now);
        match body {
            ExtensionRequest::RaiseLevel { level } => self.level.raise(origin, level, cx),
            // From the first vote on, the disk must be left alone by programs that know none.
            ExtensionRequest::Layout(letter)
                if matches!(letter.body, Question::Prepare(_) | Question::Accept(..))
                    && self.level.reached() < Level::LAYOUTS =>
            {
                self.level.want(Level::LAYOUTS);
                cx.respond_extension(origin, ExtensionResponse::Refused(Refusal::Overloaded));
            }
            ExtensionRequest::Layout(letter) => {
                let from = match origin {
                    Origin::Peer { node, .. } => node,
                    _ => cx.id,
                };
                if !self.layout.asked(from, origin, *letter, now.instant) {
                    cx.respond_extension(origin, ExtensionResponse::Unsupported);
                }
            }
            ExtensionRequest::Usage { own } => {
                if let (Origin::Peer { node, .. }, Some(usage)) = (origin, own) {
                    self.layout.usages.told(node, usage, now.instant);
                }
                let own = self.layout.usages.own(self.replica.received_bytes(), now.instant);
                let response = own.map(ExtensionResponse::Usage);
                cx.respond_extension(origin, response.unwrap_or(ExtensionResponse::Unsupported));
            }
            ExtensionRequest::ListKeys { prefix, after, limit } => {
                self.lists.serve(origin, (prefix, after, limit), cx);
            }
            ExtensionRequest::Watch { key, above, timeout } => {
                self.waits.watch(origin, (key, above, timeout), cx);
            }
            ExtensionRequest::ListPromises { after } => adoption::serve_page(origin, after, cx),
            ExtensionRequest::Promise { ref key, .. }
            | ExtensionRequest::PromiseToSettle { ref key, .. }
            | ExtensionRequest::WriteBack { ref key, .. }
                if self.layout.is_untold(token(key), self.incarnations.durable_floor(), cx) =>
            {
                self.layout.defer(DeferredRequest::Extension(origin, body));
            }
            ExtensionRequest::Promise { key, .. }
            | ExtensionRequest::PromiseToSettle { key, .. }
            | ExtensionRequest::WriteBack { key, .. }
                if self.incarnations.is_untold(&key, cx) =>
            {
                cx.respond_extension(origin, ExtensionResponse::Refused(Refusal::Overloaded));
            }
            ExtensionRequest::PromiseToSettle { key, version } if cx.has_promises => {
                self.promises.count_request();
                let status = self.incarnations.replica_status(&key, version.timestamp, cx);
                promises::promise_to_settle(origin, key, version, status, cx);
            }
            ExtensionRequest::Promise { key, .. } if self.promises.rejects(&key, cx) => {
                cx.respond_extension(origin, ExtensionResponse::Refused(Refusal::Overloaded));
            }
            ExtensionRequest::Promise { key, version, condition } if cx.has_promises => {
                self.promises.count_request();
                let status = self.incarnations.replica_status(&key, version.timestamp, cx);
                promises::promise(origin, key, version, condition, status, cx);
            }
            ExtensionRequest::WriteBack { key, record } if cx.has_promises => {
                let status = self.incarnations.replica_status(&key, record.version.timestamp, cx);
                promises::write_back(origin, key, record, status, cx);
            }
            _ => {
                cx.respond_extension(origin, ExtensionResponse::Unsupported);
            }
        }
    }

    /// A call ends that was made by an extension request, or was answered by an extension response.
    pub(super) fn extension_ended(
        &mut self,
        to: NodeId,
        waiter: Waiter,
        outcome: Result<ExtensionResponse, Failure>,
        now: Now,
    ) {
        match waiter {
            Waiter::RaiseLevel { id } => {
                self.level.confirmed(id, to, outcome, context!(self, now));
            }
            Waiter::ReadRepair { id } => {
                self.coordinate(now, |it, cx| it.write_back_answered(id, to, outcome, cx));
            }
            Waiter::Promises => {
                let progress = self.adoptions.page_received(to, outcome, context!(self, now));
                self.adoption_progressed(to, progress, now);
            }
            Waiter::Wait { id } => self.waits.answered(id, context!(self, now)),
            Waiter::Usage { id } => {
                self.layout.usages.answered(id, to, outcome.ok(), context!(self, now));
            }
            Waiter::List { id } => {
                let cx = context!(self, now);
                let is_voting =
                    if to == cx.id { cx.is_voting } else { !self.incarnations.is_recovering(to) };
                self.lists.answered(id, to, is_voting, outcome, cx);
            }
            Waiter::Layout => match outcome {
                Ok(ExtensionResponse::Layout(letter)) => {
                    self.layout.answered(to, *letter, now.instant);
                }
                Ok(ExtensionResponse::Unsupported) => self.layout.unsupported(to, now.instant),
                _ => {}
            },
            waiter => debug_assert!(false, "{waiter:?} waits for a message"),
        }
    }

    fn extension_stored(&mut self, waiter: StoreWaiter, reply: ExtensionStoreReply, now: Now) {
        let cx = context!(self, now);
        match (waiter, reply) {
            (StoreWaiter::Levels { levels }, ExtensionStoreReply::Persisted(outcome)) => {
                self.level.saved(levels, &outcome, cx);
                self.note_level();
            }
            (StoreWaiter::Promise { request }, ExtensionStoreReply::Applied(outcome)) => {
                promises::promised(request, outcome, cx);
            }
            (StoreWaiter::WriteBack { origin, votes }, ExtensionStoreReply::Applied(outcome)) => {
                let response = ExtensionResponse::Put(outcome);
                let response = if votes { response } else { response.uncounted() };
                cx.respond_extension(origin, response);
            }
            (StoreWaiter::PromiseList { origin }, ExtensionStoreReply::Promises(promises)) => {
                adoption::page_read(origin, promises, cx);
            }
            (StoreWaiter::PromisesTended, ExtensionStoreReply::PromiseTable(table)) => {
                self.promises_reviewed(*table, now);
            }
            // Only a store that was written against an earlier release completes the request like this.
            (StoreWaiter::PromisesTended, ExtensionStoreReply::Promises(found)) => {
                self.purge.use_drop_tombstones();
                let blocking = found.into_iter().map(|(_, key, version)| (key, version)).collect();
                self.promises_reviewed(PromiseTable { blocking, ..PromiseTable::default() }, now);
            }
            (StoreWaiter::PromiseAdopted { from, page }, ExtensionStoreReply::Applied(outcome)) => {
                let progress = self.adoptions.promise_stored(from, page, &outcome, cx);
                self.adoption_progressed(from, progress, now);
            }
            (StoreWaiter::Keys { origin }, ExtensionStoreReply::Keys(found)) => {
                self.lists.found(origin, found, self.incarnations.purge_horizon(), cx);
            }
            (StoreWaiter::TombstoneCount, ExtensionStoreReply::Counted(count)) => {
                self.purge.counted(count, self.incarnations.durable_horizon(), cx);
            }
            (StoreWaiter::TombstonesDropped, ExtensionStoreReply::Purged { next }) => {
                self.purge.dropped(next, now.instant);
            }
            (StoreWaiter::Layout, ExtensionStoreReply::Persisted(outcome)) => {
                self.layout.persisted(outcome.is_ok(), now.instant);
            }
            (StoreWaiter::Forgotten { epoch }, ExtensionStoreReply::Forgotten(outcome)) => {
                self.forgotten(epoch, outcome, now);
            }
            (waiter, reply) => panic!("the store answered {waiter:?} with {reply:?}"),
        }
    }

    /// Persists a new level of the cluster, if there is one.
    pub(super) fn run_level(&mut self, now: Now) {
        if self.level.may_rise() {
            let is_new_cluster =
                self.incarnations.is_voting() && self.incarnations.is_new_cluster();
            self.level.run(is_new_cluster, context!(self, now));
        }
    }
}

fn token(key: &Key) -> u64 {
    quorate_ring::token(key.as_bytes())
}
