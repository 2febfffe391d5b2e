//! Passes replies and messages to the output.

use quorate_redis::{Protocol, Reply};
use tokio::time::Instant;

use super::{Cause, Connection, MAX_OUTPUT_BYTES};
use crate::{
    pubsub::{PubSub, is_deferred},
    statistics::Call,
};

impl Connection<'_> {
    /// Takes the next reply of the pipeline.
    pub(super) fn reply(&mut self, reply: Reply, protocol: Protocol, call: Call, now: Instant) {
        if is_deferred(&reply, &call)
            || self.pubsub.as_ref().is_some_and(|it| it.has_replies() || it.backlog_bytes() > 0)
        {
            if is_deferred(&reply, &call) {
                self.pipeline.note_effect();
            }
            self.placement.pin(); // subscriptions and the order of messages belong to one node
            let new = || Box::new(PubSub::new(self.service.store.handle.clone()));
            let is_last = self.pipeline.is_empty() && !self.has_unplanned_commands();
            self.pubsub.get_or_insert_with(new).push(reply, protocol, call, is_last, &self.client);
        } else if self.is_replying {
            self.encode(reply, protocol, call, now);
        }
    }

    /// Encodes the messages and the replies of pub/sub that are due.
    pub(super) fn advance_pubsub(&mut self) {
        let is_closing = !self.input.is_open() && self.input.is_empty() && !self.has_commands();
        self.pubsub.take_if(|_| is_closing || !self.is_replying);
        while let Some(pubsub) = &mut self.pubsub {
            if pubsub
                .write_messages(&mut self.client, self.session.protocol(), &mut self.output)
                .is_err()
            {
                return self.disconnect(&Cause::Interrupted);
            }
            if pubsub.backlog_bytes() > MAX_OUTPUT_BYTES {
                return self.disconnect(&Cause::Backlog);
            }
            let Some((reply, protocol, call)) = pubsub.pop_reply(&mut self.session, &self.client)
            else {
                return;
            };
            self.encode(reply, protocol, call, Instant::now());
        }
    }

    fn encode(&mut self, reply: Reply, protocol: Protocol, call: Call, now: Instant) {
        self.note_reply(&reply, call, now);
        self.patience.note_reply(now);
        self.output.push(reply, protocol);
    }
}
