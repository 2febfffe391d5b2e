use std::assert_matches;

use quorate_record::Digest;

use super::*;
use crate::{
    PutOutcome,
    context::routing::{Internal, Origin},
    testing::{MS, Surroundings, id, key, record},
};

const NONE: Wanted = Wanted { for_recovery: Vec::new(), for_purge: Vec::new() };

fn anti_entropy(surroundings: &mut Surroundings) -> AntiEntropy {
    let cx = surroundings.context();
    AntiEntropy::new(cx.id, cx.ring, cx.options, cx.limits.exchanges, cx.now.instant)
}

fn begin(
    anti_entropy: &mut AntiEntropy,
    wanted: Wanted,
    surroundings: &mut Surroundings,
) -> Vec<(NodeId, u64)> {
    let horizons = |_| (Timestamp::ZERO, Timestamp::ZERO);
    anti_entropy.begin(wanted, horizons, &mut surroundings.context())
}

/// An exchange with n2 that has begun because the node recovers, and its id.
fn exchange(surroundings: &mut Surroundings) -> (AntiEntropy, u64) {
    let mut anti_entropy = anti_entropy(surroundings);
    let wanted = Wanted { for_recovery: vec![id("n2")], for_purge: Vec::new() };
    let begun = begin(&mut anti_entropy, wanted, surroundings);
    let [(peer, exchange)] = begun[..] else { panic!("{begun:?}") };
    assert_eq!(peer, id("n2"));
    (anti_entropy, exchange)
}

#[test]
fn exchanges_begin_in_their_turn_or_when_another_part_needs_one() {
    let mut surroundings = Surroundings::new(3);
    let (mut anti_entropy, _) = exchange(&mut surroundings);
    assert_eq!(begin(&mut anti_entropy, NONE, &mut surroundings), []);
    surroundings.pass(MS * 60_000);
    let begun = begin(&mut anti_entropy, NONE, &mut surroundings);
    assert_matches!(begun[..], [(peer, _)] if peer == id("n3"), "one at a time with each");
}

#[test]
fn an_exchange_between_equal_replicas_ends_after_one_question() {
    let mut surroundings = Surroundings::new(3);
    let (mut anti_entropy, exchange) = exchange(&mut surroundings);
    assert_eq!(anti_entropy.run(&mut surroundings.context()), None);
    let requests = surroundings.store_requests();
    assert_matches!(requests[..], [StoreOp::Digests { .. }], "{requests:?}");

    let whole = Digest::default();
    let digests = Ok(PeerResponse::Digests(vec![whole]));
    let cx = &mut surroundings.context();
    anti_entropy.answered(exchange, Question::Local, digests, cx);
    let requests = surroundings.requests();
    assert_matches!(requests[..], [(to, PeerRequest::Overview { .. })] if to == id("n2"));

    let overview = quorate_antientropy::Overview { whole, short: Vec::new() };
    let cx = &mut surroundings.context();
    anti_entropy.answered(exchange, Question::Remote, Ok(PeerResponse::Overview(overview)), cx);
    let ended = anti_entropy.run(cx).expect("nothing differs");
    assert!(
        ended.id == exchange && ended.is_complete && ended.covers_all_ranges && !ended.is_aborted
    );
    let (_, comparison) = anti_entropy.comparisons().next().expect("n2 is a co-owner");
    assert!(comparison.is_some_and(|comparison| comparison.equal));
}

#[test]
fn an_exchange_waits_for_an_overloaded_peer_and_ends_when_the_peer_does_not_answer() {
    let mut surroundings = Surroundings::new(3);
    let (mut anti_entropy, exchange) = exchange(&mut surroundings);
    anti_entropy.run(&mut surroundings.context());
    let cx = &mut surroundings.context();
    let digests = Ok(PeerResponse::Digests(vec![Digest::default()]));
    anti_entropy.answered(exchange, Question::Local, digests, cx);
    let overloaded = Ok(PeerResponse::Refused(Refusal::Overloaded));
    anti_entropy.answered(exchange, Question::Remote, overloaded, cx);
    assert_eq!(surroundings.requests().len(), 1);
    assert_eq!(anti_entropy.run(&mut surroundings.context()), None);
    surroundings.pass(MIN_WAIT);
    anti_entropy.run(&mut surroundings.context());
    assert_eq!(surroundings.requests().len(), 1, "the question is asked again");

    let cx = &mut surroundings.context();
    anti_entropy.answered(exchange, Question::Remote, Err(Failure::Unknown), cx);
    let ended = anti_entropy.run(cx).expect("the peer is given up");
    assert!(ended.is_aborted && !ended.is_complete);
}

#[test]
fn records_that_the_receiver_has_purged_are_deleted_at_their_source() {
    let mut surroundings = Surroundings::new(3);
    let (mut anti_entropy, exchange) = exchange(&mut surroundings);
    let running = anti_entropy.running.get_mut(&id("n2")).expect("it has begun");
    let cx = &mut surroundings.context();
    let tokens = vec![quorate_ring::token(b"cat")];
    running.move_records(Direction::Pull, tokens, Limits::default(), cx);
    let fetched = Ok(PeerResponse::Fetched(vec![(key("cat"), record(0))]));
    anti_entropy.answered(exchange, Question::Fetch, fetched, cx);
    let horizon = record(1).version.timestamp;
    let question = Question::Merge { records: 1 };
    let below = Ok(PeerResponse::Merged(vec![PutOutcome::Below(horizon)]));
    surroundings.requests();
    anti_entropy.answered(exchange, question, below, &mut surroundings.context());
    let records = vec![(key("cat"), quorate_record::Record::buried(horizon))];
    assert_eq!(surroundings.requests(), [(id("n2"), PeerRequest::Merge { records })]);
}

#[test]
fn a_peer_gets_only_what_both_nodes_own_and_nothing_malformed() {
    let mut surroundings = Surroundings::new(3);
    let mut anti_entropy = anti_entropy(&mut surroundings);
    let origin = Origin::Own { call: 9 };
    let refusal = |surroundings: &mut Surroundings| match surroundings.internal().pop() {
        Some(Internal::Response { response: PeerResponse::Refused(why), .. }) => Some(why),
        _ => None,
    };
    let mut serve = |body: PeerRequest, surroundings: &mut Surroundings| {
        anti_entropy.serve(origin, body, &mut surroundings.context());
        refusal(surroundings)
    };
    let too_many = PeerRequest::Fetch { tokens: vec![0; MAX_ITEMS + 1] };
    assert_eq!(serve(too_many, &mut surroundings), Some(Refusal::Malformed));
    let unknown = PeerRequest::Sketches { groups: vec![vec![u16::MAX]] };
    assert_eq!(serve(unknown, &mut surroundings), Some(Refusal::Malformed));
    assert_eq!(serve(PeerRequest::Fetch { tokens: vec![1] }, &mut surroundings), None);
    surroundings.load.is_overloaded = true;
    assert_eq!(serve(PeerRequest::Fetch { tokens: vec![1] }, &mut surroundings), None, "a repair");
    let fetch = PeerRequest::Fetch { tokens: vec![1, 2] };
    assert_eq!(serve(fetch, &mut surroundings), Some(Refusal::Overloaded));
}

#[test]
fn a_new_epoch_ends_an_exchange_whose_next_action_is_queued() {
    let mut surroundings = Surroundings::new(3);
    let (mut anti_entropy, _) = exchange(&mut surroundings);
    anti_entropy.begin_epoch(std::iter::empty(), |_| Vec::new(), &mut surroundings.context());
    assert!(anti_entropy.running.is_empty());
    assert!(surroundings.store_requests().is_empty());
}
