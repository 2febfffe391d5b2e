//! Reads that arrive together share their messages, and get the replies that they would get alone.

use std::{collections::BTreeSet, mem, time::Duration};

use bytes::Bytes;
use quorate_node::{NodeOptions, PeerRequest, Refusal, Reply, internal::MAX_BATCHED_RECORD_BYTES};
use quorate_record::{Key, NodeId, Record, Timestamp, Version, Writer};

use crate::world::{START_MS, World, id, key, quorum, read, without_anti_entropy};

fn record(ms: u64, value: impl Into<Bytes>) -> Record {
    let writer = Writer { node: id(1), incarnation: 1 };
    Record::live(Version { timestamp: Timestamp::from_wall_ms(START_MS + ms), writer }, value)
}

fn owners(world: &World, key: &Key) -> Vec<NodeId> {
    world.ring().owners_of_key(key.as_bytes()).copied().collect()
}

/// Returns the keys of a batch. Every fourth is absent, and the others have their name as their value.
fn fill(world: &mut World, count: usize) -> Vec<Key> {
    let keys: Vec<Key> = (0..count).map(|number| key(&format!("k{number}"))).collect();
    for (_, key) in keys.iter().enumerate().filter(|(number, _)| number % 4 != 3) {
        for owner in owners(world, key) {
            world.plant(owner, key.clone(), record(0, key.to_string()));
        }
    }
    keys
}

fn cluster(nodes: usize) -> (World, Vec<Key>) {
    let mut world = World::after_startup(nodes, without_anti_entropy());
    let keys = fill(&mut world, 40);
    (world, keys)
}

fn values(replies: Vec<Reply>) -> Vec<Option<Bytes>> {
    replies.into_iter().map(|reply| read(reply).found.and_then(|record| record.value)).collect()
}

fn filled_values(count: usize) -> Vec<Option<Bytes>> {
    (0..count).map(|number| (number % 4 != 3).then(|| format!("k{number}").into())).collect()
}

/// The receivers of the batches, and the number of other read requests, since the last call.
fn take_requests(world: &mut World) -> (Vec<NodeId>, usize) {
    let (batches, others): (Vec<_>, Vec<_>) = mem::take(&mut world.read_requests)
        .into_iter()
        .partition(|(_, request)| matches!(request, PeerRequest::ReadBatch(_)));
    (batches.into_iter().map(|(to, _)| to).collect(), others.len())
}

#[test]
#[ignore = "slow"]
fn a_batch_sends_one_message_to_each_peer_and_gives_the_replies_of_single_reads() {
    for nodes in [3, 5, 24] {
        let (mut world, keys) = cluster(nodes);
        let replies = world.get_all(id(1), &keys);
        let (receivers, others) = take_requests(&mut world);
        assert_eq!((receivers.iter().collect::<BTreeSet<_>>().len(), others), (receivers.len(), 0));
        let node = world.node(id(1));
        assert_eq!((node.answered_on_fast_path(), node.counters().reads), (40, 40));
        assert_eq!(node.open_requests(), 0);
        for (key, reply) in keys.iter().zip(&replies) {
            assert_eq!(world.get(id(1), &key.to_string(), quorum(false)), *reply);
        }
        assert_eq!(values(replies), filled_values(40));
    }
}

#[test]
fn only_the_unusual_keys_of_a_batch_take_the_general_path() {
    let (mut world, keys) = cluster(3);
    for peer in [id(2), id(3)] {
        world.plant(peer, keys[1].clone(), record(1, "newer"));
        world.plant(peer, keys[3].clone(), record(1, "created"));
    }
    for node in [id(1), id(2), id(3)] {
        world.plant(node, keys[2].clone(), Record { expires_ms: Some(START_MS), ..record(1, "") });
    }
    world.damage(id(1), keys[4].clone());
    let mut expected = filled_values(40);
    expected[1..4].clone_from_slice(&[Some("newer".into()), None, Some("created".into())]);
    assert_eq!(values(world.get_all(id(1), &keys)), expected);
    assert_eq!(world.node(id(1)).answered_on_fast_path(), 36);
    world.run(Duration::from_secs(1));
    assert_eq!(world.held(id(1), &keys[1]), Some(&record(1, "newer")), "it was repaired");
    assert!(!world.is_damaged(id(1), &keys[4]));
}

#[test]
fn a_large_value_is_read_alone_and_sent_at_most_once() {
    let (mut world, keys) = cluster(5);
    let large = record(1, vec![7; MAX_BATCHED_RECORD_BYTES + 1]);
    for key in &keys {
        owners(&world, key).into_iter().for_each(|it| world.plant(it, key.clone(), large.clone()));
    }
    assert_eq!(values(world.get_all(id(1), &keys)), vec![large.value; 40]);
    let remote = keys.iter().filter(|key| !owners(&world, key).contains(&id(1))).count();
    assert_eq!((world.records_found(), world.node(id(1)).answered_on_fast_path()), (remote, 40));
}

#[test]
fn a_batch_hedges_with_one_message_when_its_peer_does_not_respond() {
    let (mut world, keys) = cluster(3);
    world.cut(id(2));
    let replies = world.get_all(id(1), &keys);
    // Both peers are equally near, so each gets a part of the batch first.
    assert_eq!(take_requests(&mut world), (vec![id(2), id(3), id(3)], 0));
    assert!(replies.iter().all(|reply| read(reply.clone()).from == [id(1), id(3)]));
    assert_eq!((values(replies), world.node(id(1)).open_requests()), (filled_values(40), 0));
}

#[test]
fn a_batch_succeeds_whichever_peer_does_not_respond_and_fails_without_a_quorum() {
    for peer in 2..=5 {
        let (mut world, keys) = cluster(5);
        world.cut(id(peer));
        assert_eq!(values(world.get_all(id(1), &keys)), filled_values(40));
    }
    let (mut world, keys) = cluster(3);
    world.cut(id(1));
    assert!(world.get_all(id(1), &keys).iter().all(|it| matches!(it, Reply::ReadFailed(_))));
}

#[test]
fn each_read_of_a_batch_counts_toward_the_limit_on_requests() {
    let options = NodeOptions { max_in_flight: 30, ..without_anti_entropy() };
    let mut world = World::after_startup(3, options);
    let keys = fill(&mut world, 40);
    let mut replies = world.get_all(id(1), &keys);
    assert_eq!(replies.split_off(30), vec![Refusal::Overloaded.into(); 10]);
    assert_eq!(values(replies), filled_values(30));
}

#[test]
fn reads_that_were_queued_still_travel_in_batches() {
    let (mut world, _) = cluster(3);
    let keys = fill(&mut world, 160);
    for _ in 0..2 {
        read(world.get(id(1), "k0", quorum(false)));
        world.lag(id(1), Duration::from_millis(100));
        world.run(Duration::from_millis(150));
    }
    assert_eq!(world.node(id(1)).admitted(), 64);
    take_requests(&mut world);
    assert_eq!(values(world.get_all(id(1), &keys)), filled_values(160));
    // The 96 queued reads start at least eight at a time, apart from the last.
    let (batches, others) = take_requests(&mut world);
    assert!(batches.len() <= 2 * (1 + 96 / 8) && others <= 1, "{batches:?}, {others}");
}

#[test]
fn a_batch_stays_together_while_all_peers_are_briefly_late() {
    let (mut world, keys) = cluster(3);
    world.get_all(id(1), &keys);
    take_requests(&mut world);
    world.set_link_delay(Duration::from_millis(35));
    assert_eq!(values(world.get_all(id(1), &keys)), filled_values(40));
    let (batches, others) = take_requests(&mut world);
    assert!(batches.len() <= 4 && others == 0, "{batches:?}, {others}");
}
