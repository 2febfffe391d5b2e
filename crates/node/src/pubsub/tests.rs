//! Backpressure between the pub/sub parts of two nodes, each of which knows the other as n2.

use std::time::Duration;

use super::*;
use crate::{
    Envelope, PeerMessage, PeerRequest,
    api::pubsub::{MAX_SUBSCRIBER_STALL, SUBSCRIBER_PROGRESS_BYTES},
    testing::{Surroundings, id},
};

const LARGE: usize = 4 << 20;
const SLOW: u64 = 1;
const PUBLISHER: u64 = 10;

/// The first node has a subscriber for each of the channels `slow` and `other`.
struct Case {
    nodes: [(PubSub, Surroundings); 2],
    requests: u64,
    /// The sizes of the payloads that have been delivered.
    delivered: Vec<usize>,
}

impl Case {
    fn new() -> Self {
        let nodes = [1, 2].map(|process| (PubSub::new(process), Surroundings::new(2)));

        let mut case = Self { nodes, requests: 0, delivered: Vec::new() };
        case.command(0, SLOW, PubSubCommand::Subscribe(TopicKind::Pattern, vec!["s*".into()]));
        case.command(0, 2, PubSubCommand::Subscribe(TopicKind::Channel, vec!["other".into()]));
        case
    }

    /// The slow subscriber has a large message, and `node` holds one of a single byte.
    fn behind(node: usize) -> Self {
        let mut case = Self::new();
        case.publish(node, PUBLISHER, "slow", LARGE);
        case.publish(node, PUBLISHER, "slow", 1);
        assert_eq!(std::mem::take(&mut case.delivered), [LARGE]);
        case
    }

    fn publish(&mut self, node: usize, client: u64, channel: &'static str, bytes: usize) {
        let message =
            Message { is_sharded: false, channel: channel.into(), payload: vec![0; bytes].into() };
        self.command(node, client, PubSubCommand::Publish(message));
    }

    fn command(&mut self, node: usize, client: u64, command: PubSubCommand) {
        let (pubsub, surroundings) = &mut self.nodes[node];
        self.requests += 1;
        pubsub.command(self.requests, client, None, command, &mut surroundings.context());
        self.pass(Duration::ZERO);
    }

    fn pass(&mut self, time: Duration) {
        self.nodes.iter_mut().for_each(|(_, it)| it.pass(time));
        while self.run(0) | self.run(1) {}
    }

    /// Returns whether the node has had any output.
    fn run(&mut self, node: usize) -> bool {
        let (pubsub, surroundings) = &mut self.nodes[node];
        pubsub.run(&mut surroundings.context());
        let outputs = surroundings.actions();
        let n2 = id("n2");
        let has_output = !outputs.is_empty();
        let (peer, surroundings) = &mut self.nodes[1 - node];
        let cx = &mut surroundings.context();
        for output in outputs {
            match output {
                Output::Send {
                    envelope: Envelope { message: PeerMessage::Request { id, body, .. }, .. },
                    ..
                } => {
                    let origin = Origin::Peer { node: n2, via: 1, id, format: body.format() };
                    let PeerRequest::Relay(batch) = body else { panic!("{body:?}") };
                    peer.serve(origin, *batch, cx);
                }
                Output::Respond {
                    envelope: Envelope { message: PeerMessage::Response { id, body, .. }, .. },
                    ..
                } => {
                    cx.drop_call(id);
                    peer.responded(n2, Some(body), cx);
                }
                Output::Deliver { delivery: Delivery::Message { message, .. }, .. } => {
                    self.delivered.push(message.payload.len())
                }
                _ => {}
            }
        }
        has_output
    }
}

#[test]
fn only_the_publishers_of_a_slow_subscriber_wait_and_they_keep_their_order() {
    for node in [0, 1] {
        let mut case = Case::behind(node);
        case.publish(node, PUBLISHER, "other", 2);
        case.publish(node, PUBLISHER + 1, "other", 3);
        for _ in 0..4 {
            case.pass(MAX_SUBSCRIBER_STALL / 2);
            case.command(0, SLOW, PubSubCommand::Progress(SUBSCRIBER_PROGRESS_BYTES));
        }
        assert_eq!(case.delivered, [3]);
        case.command(0, SLOW, PubSubCommand::Progress(LARGE / 2));
        assert_eq!(case.delivered, [3, 1, 2]);
    }
}

#[test]
fn a_stuck_subscriber_delays_publishers_once() {
    for node in [0, 1] {
        let mut case = Case::behind(node);
        case.pass(MAX_SUBSCRIBER_STALL);
        (0..2).for_each(|_| case.publish(node, PUBLISHER, "slow", LARGE));
        assert_eq!(case.delivered, [1, LARGE, LARGE]);
    }
}

#[test]
fn a_held_message_is_published_when_either_client_leaves() {
    for (node, client) in [(0, SLOW), (1, PUBLISHER)] {
        let mut case = Case::behind(1);
        case.command(node, client, PubSubCommand::Reset);
        assert!(case.nodes[1].0.held.is_empty() && case.nodes[1].0.pending.is_empty());
    }
}

#[test]
fn the_pause_of_a_peer_that_hangs_expires() {
    let [_, (mut pubsub, mut surroundings)] = Case::behind(1).nodes;
    assert_eq!(pubsub.next_wake(), Some(surroundings.now.instant + MAX_SUBSCRIBER_STALL));
    surroundings.pass(MAX_SUBSCRIBER_STALL);
    pubsub.run(&mut surroundings.context());
    assert!(pubsub.held.is_empty());
}
