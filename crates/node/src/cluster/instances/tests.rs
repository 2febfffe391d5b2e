use super::*;
use crate::testing::{MS, Surroundings, id};

fn process(number: u64) -> Process {
    Process::new(Instance::new(number), None)
}

/// What n1 knows after it has accepted the process 5 of n2, to which it is connected.
fn instances(surroundings: &mut Surroundings) -> Instances {
    let mut instances = Instances::default();
    instances.identify(process(1), ClusterId::confirmed(1));
    instances.arrived(1, id("n2"), process(5), true, &surroundings.context());
    assert!(instances.run(&surroundings.context()).is_some());
    assert_eq!(instances.poll_verdict(), Some(Verdict::Accepted { connection: 1 }));
    instances
}

#[test]
fn a_second_process_is_refused_once_the_first_has_answered() {
    let mut surroundings = Surroundings::new(3);
    let mut instances = instances(&mut surroundings);
    surroundings.pass(MS * 10);
    instances.arrived(2, id("n2"), process(6), false, &surroundings.context());
    assert!(
        instances.run(&surroundings.context()).is_some_and(|changes| changes.must_notify_peers)
    );
    assert_eq!(instances.poll_verdict(), None);
    instances.answered(id("n2"), surroundings.now.instant);
    instances.run(&surroundings.context());
    let refused = Verdict::Refused { connection: 2, rival: process(5) };
    assert_eq!(instances.poll_verdict(), Some(refused));
}

#[test]
fn a_change_of_the_accepted_processes_is_told_until_every_resting_peer_was_pinged() {
    let mut surroundings = Surroundings::new(20);
    let mut instances = instances(&mut surroundings);
    let body = PeerRequest::Status { wall_ms: 0, incarnation: 1, progress: 0 };
    let ping = PeerMessage::Request { id: 1, time_left: MS, body };
    let mut has_claims_after = |time| {
        surroundings.pass(time);
        let cx = surroundings.context();
        instances.facts_before(&ping, cx.peers, cx.now.instant).unwrap().claims.is_some()
    };
    assert!(has_claims_after(MS));
    assert!(has_claims_after(MS * 7_500), "the longest time between two pings");
}

#[test]
fn a_change_of_the_accepted_processes_is_repeated_until_a_partitioned_peer_responds() {
    let mut surroundings = Surroundings::new(3);
    let mut instances = instances(&mut surroundings);
    let facts = Facts { number: 1, claims: Some(Vec::new()), ..Facts::default() };
    instances.told(id("n3"), facts, &surroundings.context());
    let changed = surroundings.now.instant;
    instances.facts(surroundings.context().peers, changed);
    let later = changed + 10 * SEND_CLAIMS_FOR;
    assert!(instances.is_unsettled(later));
    instances.answered(id("n3"), later);
    assert!(!instances.is_unsettled(later));
}

#[test]
fn a_node_of_which_a_peer_has_accepted_another_process_is_disputed() {
    let mut surroundings = Surroundings::new(3);
    let mut instances = instances(&mut surroundings);
    let claims = Some(vec![Claim::new(id("n2"), process(6))]);
    let facts = Facts { number: 1, claims, ..Facts::default() };
    instances.told(id("n3"), facts, &surroundings.context());
    let changes = instances.run(&surroundings.context()).expect("there is a new claim");
    assert_eq!(changes.disputed, [id("n2")].into());
}

#[test]
fn the_facts_of_a_restarted_peer_replace_those_of_its_previous_process() {
    let mut surroundings = Surroundings::new(3);
    let mut instances = instances(&mut surroundings);
    let facts = |number, process| {
        let claims = Some(vec![Claim::new(id("n2"), process)]);
        Facts { number, claims, ..Facts::default() }
    };
    // This node has no connection of its own to n3, so nothing tells it that the first process has ended.
    for (connection, facts) in [(2, facts(100, process(4))), (3, facts(1, process(5)))] {
        instances.arrived(
            connection,
            id("n3"),
            process(10 + connection),
            false,
            &surroundings.context(),
        );
        surroundings.pass(2 * PROCESS_TIMEOUT);
        instances.run(&surroundings.context());
        let mut verdicts = std::iter::from_fn(|| instances.poll_verdict());
        assert!(verdicts.any(|it| it == Verdict::Accepted { connection }));
        instances.told(id("n3"), facts, &surroundings.context());
    }
    assert_eq!(instances.peers[&id("n3")].facts.as_ref().map(|it| it.number), Some(1));
    assert!(instances.run(&surroundings.context()).unwrap().disputed.is_empty());
}

#[test]
fn claims_from_before_a_partition_cause_a_dispute_only_once_they_are_confirmed() {
    let mut surroundings = Surroundings::new(3);
    let mut instances = instances(&mut surroundings);
    let claims = Some(vec![Claim::new(id("n2"), process(6))]);
    instances.told(
        id("n3"),
        Facts { number: 1, claims, ..Facts::default() },
        &surroundings.context(),
    );
    let later = surroundings.now.instant + 5 * PROCESS_TIMEOUT;
    instances.peer_up(id("n3"), later);
    assert!(instances.run(&surroundings.context()).unwrap().disputed.is_empty());
    instances.answered(id("n3"), later);
    assert_eq!(instances.run(&surroundings.context()).unwrap().disputed, [id("n2")].into());
}

#[test]
fn a_rejected_process_is_disputed_until_that_peer_accepts_it() {
    let mut surroundings = Surroundings::new(3);
    let mut instances = instances(&mut surroundings);
    let cx = &surroundings.context();
    instances.told(id("n2"), Facts { rival: Some(process(9)), ..Facts::default() }, cx);
    let claims = Some(vec![Claim::new(id("n1"), instances.own.unwrap())]);
    for (peer, is_disputed) in [("n3", true), ("n2", false)] {
        instances.told(
            id(peer),
            Facts { number: 1, claims: claims.clone(), ..Facts::default() },
            cx,
        );
        assert_eq!(instances.run(cx).unwrap().disputed.contains(&id("n1")), is_disputed);
    }
}

#[test]
fn a_process_that_was_refused_is_told_when_a_peer_accepts_it_again() {
    let mut surroundings = Surroundings::new(3);
    let mut instances = instances(&mut surroundings);
    let refusal = Facts { rival: Some(process(9)), ..Facts::default() };
    let cx = &surroundings.context();
    assert!(!instances.told(id("n2"), refusal, cx).is_accepted_again);
    assert_eq!(instances.rival(id("n1")), Some((id("n2"), process(9))));
    assert!(instances.told(id("n2"), Facts::default(), cx).is_accepted_again);
    assert!(!instances.told(id("n2"), Facts::default(), cx).is_accepted_again);
}

#[test]
fn rare_pings_do_not_prolong_the_claim_of_a_process_whose_connection_was_lost() {
    let mut surroundings = Surroundings::new(20);
    let mut instances = instances(&mut surroundings);
    instances.arrived(2, id("n2"), process(5), false, &surroundings.context());
    instances.run(&surroundings.context());
    surroundings.pass(MAX_PROCESS_SILENCE);
    let cx = &surroundings.context();
    let claims = |it: &mut Instances| it.facts(cx.peers, cx.now.instant).claims.unwrap().len();
    assert_eq!(claims(&mut instances), 1);
    instances.departed(1);
    assert_eq!(claims(&mut instances), 0);
    instances.told(id("n2"), Facts::default(), cx);
    assert_eq!(claims(&mut instances), 1, "it still uses its own connection");
}

#[test]
fn a_report_of_the_previous_process_causes_a_dispute_only_if_it_may_have_responded_again() {
    let report =
        |ago| Some(vec![Claim { answered_ago: Some(ago), ..Claim::new(id("n2"), process(4)) }]);
    for (later, is_disputed) in [(report(700 * MS), false), (report(100 * MS), true), (None, true)]
    {
        let mut surroundings = Surroundings::new(3);
        let mut instances = instances(&mut surroundings);
        for (number, claims, expected) in [(1, report(200 * MS), false), (2, later, is_disputed)] {
            let cx = &surroundings.context();
            instances.told(id("n3"), Facts { number, claims, ..Facts::default() }, cx);
            assert_eq!(instances.run(cx).unwrap().disputed.contains(&id("n2")), expected);
            assert!(instances.is_unsettled(cx.now.instant), "peers need the current ages");
            surroundings.pass(500 * MS);
        }
    }
}
