//! Decides whether Redis deletes of absent keys are recorded, and reports the skipped ones to `undo`.

use bytes::Bytes;
use quorate_record::Key;

use super::Node;
use crate::{
    Fullness, Now, Rejection, Reply,
    api::{absent_deletes::SKIPPED_DELETES_KEY, memory::Sender},
    context::waiters::StepWaiter,
    request::{Action, KeyRequest, TimeoutScale, header::Mode, participants::majorities},
};

impl Node {
    /// Follows the facts of peers and the usage of this node.
    pub(super) fn review_absent_deletes(&mut self) {
        let environment = &mut self.environment;
        let is_up = |node| node == environment.id || environment.peers.is_up(node);
        let has_room = self.shortages.nodes().filter(|it| is_up(*it)).all(|node| {
            let shortage = self.shortages.of(node);
            shortage.memory == Fullness::Ample && shortage.disk < Fullness::Full
        });
        environment.absent_deletes.review(is_up, has_room);
    }

    /// Writes [`SKIPPED_DELETES_KEY`] if that is due. The write may use the reserves of full nodes.
    pub(super) fn report_skipped_deletes(&mut self, now: Now) {
        let cx = context!(self, now);
        if !cx.absent_deletes.is_report_due(now.instant) {
            return;
        }
        cx.absent_deletes.begin_report(now.instant);
        let request = Sender::NODE.id(cx.fresh_id());
        cx.capture_replies(request, StepWaiter::SkippedDeletes);
        if !cx.epoch.is_member {
            return cx.reply(request, Rejection::NotAMember);
        }
        let body = KeyRequest::new(
            Key::new(SKIPPED_DELETES_KEY).expect("it is short"),
            Action::Put(Bytes::new()),
            majorities(cx),
            Mode::Plain,
            cx.requests.timeout,
            TimeoutScale::FIXED,
        );
        self.begin_own_request(request, body, now);
    }

    pub(super) fn skip_report_ended(&mut self, request: u64, reply: &Reply) {
        self.environment.routing.forget_delivery(request);
        self.environment.absent_deletes.end_report(matches!(reply, Reply::Written(_)));
        self.environment.routing.release_results();
    }
}
