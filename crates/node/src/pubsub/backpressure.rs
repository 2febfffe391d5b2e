//! Holds messages back while one of their subscribers, here or at a peer, is behind.
//!
//! While a subscriber is 4 MiB behind, its messages wait at the publishers' nodes, whose connections stop reading. Delaying
//! only the replies would let many publishers overrun it, and withholding acknowledgements would stop all channels. Nobody
//! waits for a subscriber that has made no progress for a second.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use quorate_redis::Message;

use super::PubSub;
use crate::{api::pubsub::MAX_SUBSCRIBER_STALL, context::Context};

/// How often the paused topics are sent again. Peers forget them after [`MAX_SUBSCRIBER_STALL`], in case this node has failed.
const RENEW_INTERVAL: Duration =
    MAX_SUBSCRIBER_STALL.checked_div(4).expect("the divisor is positive");
/// The most topics that a node pauses at its peers. They fit in about one batch.
const MAX_PAUSED_TOPICS: usize = 1024;

/// A client whose next message has to wait. Its connection limits and counts the messages that have no reply yet.
#[derive(Debug)]
pub(super) struct HeldPublisher {
    client: u64,
    /// Each with the id of its request.
    messages: VecDeque<(u64, Arc<Message>)>,
}

impl PubSub {
    pub(super) fn publish_or_hold(
        &mut self,
        request: u64,
        client: u64,
        message: Arc<Message>,
        cx: &mut Context<'_>,
    ) {
        if self.held.is_empty() && !self.must_wait(&message, cx) {
            return self.publish(request, message, cx);
        }
        match self.held.iter_mut().find(|it| it.client == client) {
            Some(publisher) => publisher.messages.push_back((request, message)),
            None => self.held.push(HeldPublisher { client, messages: [(request, message)].into() }),
        }
    }

    /// Publishes the messages that need not wait any longer. Clients take turns.
    pub(super) fn release_messages(&mut self, cx: &mut Context<'_>) {
        let mut turns = VecDeque::from(std::mem::take(&mut self.held));
        while let Some(mut publisher) = turns.pop_front() {
            if publisher.messages.front().is_some_and(|(_, it)| self.must_wait(it, cx)) {
                self.held.push(publisher);
            } else if let Some((request, message)) = publisher.messages.pop_front() {
                self.publish(request, message, cx);
                turns.push_back(publisher);
            }
        }
    }

    /// Publishes all held messages of a client, so that they precede its next command, and do not outlast its connection.
    pub(super) fn flush_messages(&mut self, client: u64, cx: &mut Context<'_>) {
        if let Some(index) = self.held.iter().position(|it| it.client == client) {
            for (request, message) in self.held.remove(index).messages {
                self.publish(request, message, cx);
            }
        }
    }

    /// Updates which subscribers are awaited, and tells the peers their topics.
    pub(super) fn review_backlogs(&mut self, cx: &Context<'_>) {
        let now = cx.now.instant;
        let is_due =
            self.subscribers.backlogs.review(cx) || self.renew_pause_at.is_some_and(|at| at <= now);
        if is_due {
            let topics = self.subscribers.awaited_topics(MAX_PAUSED_TOPICS);
            self.renew_pause_at = (!topics.is_empty()).then_some(now + RENEW_INTERVAL);
            self.links.values_mut().for_each(|link| link.pause(&topics, cx));
        }
    }

    fn must_wait(&self, message: &Message, cx: &Context<'_>) -> bool {
        self.subscribers.must_wait(message)
            || self.links.values().any(|it| it.must_wait(message, cx))
    }
}
