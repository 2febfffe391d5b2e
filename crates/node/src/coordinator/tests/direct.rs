//! Reads and unconditional writes.

use std::{assert_matches, time::Duration};

use quorate_quorum::{Condition, Quorum};
use quorate_record::{Record, Timestamp};

use super::*;
use crate::{
    Expiry, Output, PeerRequest, PutOutcome, Reply, WriteReply,
    context::{
        routing::Internal,
        waiters::{DirectCall, DirectTimer, RoundsTimer},
    },
    direct::HandedOverRead,
    request::{
        Action, TimeoutScale, WriteExtras,
        header::{Header, Mode},
        report::Report,
    },
    testing::{MS, START_MS, Surroundings, id, key, record},
};

const TIMEOUT: Duration = Duration::from_millis(800);

fn request(action: Action) -> KeyRequest {
    KeyRequest {
        commit_time: Default::default(),
        key: key("cat"),
        action,
        quorum: Quorum::new(3, 2, 2, true).unwrap(),
        mode: Mode::Plain,
        wait_for_owners: false,
        timeout: TIMEOUT,
        scale: TimeoutScale::FIXED,
        extras: None,
    }
}

/// A coordinator with one request, of which nothing is answered yet.
fn start(surroundings: &mut Surroundings, body: KeyRequest) -> Coordinator {
    let mut coordinator = Coordinator::default();
    coordinator.begin(7, body, &mut surroundings.context());
    assert_eq!(coordinator.open_requests(), 1);
    coordinator
}

fn only(ids: Vec<u64>) -> u64 {
    let [id] = ids[..] else { panic!("{ids:?}") };
    id
}

/// The answer to the client, if there was one since the last call.
fn reply(surroundings: &mut Surroundings) -> Option<Reply> {
    surroundings.actions().into_iter().find_map(|action| match action {
        Output::Reply { request: 7, reply } => Some(*reply),
        _ => None,
    })
}

fn reports(coordinator: &mut Coordinator) -> Vec<Report> {
    std::iter::from_fn(|| coordinator.poll_report()).collect()
}

fn stored() -> Result<PeerResponse, Failure> {
    Ok(PeerResponse::Put(PutOutcome::Stored))
}

#[test]
fn a_write_is_sent_again_to_owners_whose_logs_are_busy_while_it_has_time() {
    for (waited, resent) in [(Duration::ZERO, 3), (TIMEOUT - MS, 0)] {
        let mut surroundings = Surroundings::new(3);
        let mut coordinator = start(&mut surroundings, request(Action::Put("meow".into())));
        let (write, _) = (only(coordinator.direct.write_ids()), surroundings.requests());
        surroundings.pass(waited);
        for owner in ["n1", "n2", "n3"] {
            let busy = Ok(PeerResponse::Put(PutOutcome::Refused(crate::Refusal::Overloaded)));
            coordinator.write_responded(
                write,
                id(owner),
                Round::First,
                busy,
                &mut surroundings.context(),
            );
        }
        assert_eq!(reply(&mut surroundings).is_some(), resent == 0);
        coordinator.fire(Timer::Direct(DirectTimer::Resend(write)), &mut surroundings.context());
        assert_eq!(surroundings.requests().len(), resent);
        for owner in ["n1", "n2"] {
            coordinator.write_responded(
                write,
                id(owner),
                Round::First,
                stored(),
                &mut surroundings.context(),
            );
        }
        assert_eq!(matches!(reply(&mut surroundings), Some(Reply::Written(_))), resent > 0);
    }
}

#[test]
fn a_write_goes_to_all_owners_and_is_answered_after_two_acknowledgements() {
    let mut surroundings = Surroundings::new(3);
    let mut coordinator = start(&mut surroundings, request(Action::Put("meow".into())));
    let requests = surroundings.requests();
    assert_eq!(requests.len(), 3);
    assert!(
        requests.iter().all(|(_, body)| matches!(body, PeerRequest::Put { hint_for: None, .. }))
    );

    let write = only(coordinator.direct.write_ids());
    surroundings.pass(MS * 3);
    let cx = &mut surroundings.context();
    coordinator.write_responded(write, id("n1"), Round::First, stored(), cx);
    assert_eq!(coordinator.poll_report(), None);
    coordinator.write_responded(write, id("n2"), Round::First, stored(), cx);
    assert_eq!(
        reports(&mut coordinator),
        [Report::Succeeded { took: MS * 3 }, Report::Left { request: 7 }]
    );
    assert_matches!(reply(&mut surroundings), Some(Reply::Written(_)));
}

#[test]
fn a_client_that_waits_for_owners_is_answered_once_all_hold_the_record() {
    let mut surroundings = Surroundings::new(3);
    let body = KeyRequest { wait_for_owners: true, ..request(Action::Delete) };
    let mut coordinator = start(&mut surroundings, body);
    let write = only(coordinator.direct.write_ids());
    for from in ["n1", "n2"] {
        let cx = &mut surroundings.context();
        coordinator.write_responded(write, id(from), Round::First, stored(), cx);
    }
    assert_eq!(reply(&mut surroundings), None);
    let cx = &mut surroundings.context();
    coordinator.write_responded(write, id("n3"), Round::First, stored(), cx);
    let Some(Reply::Written(WriteReply { receipt, .. })) = reply(&mut surroundings) else {
        panic!("all owners hold it")
    };
    assert_eq!((receipt.lacking, coordinator.open_requests()), (vec![], 0));
}

#[test]
fn a_write_that_waits_for_all_owners_reports_its_expiry() {
    let mut surroundings = Surroundings::new(3);
    surroundings.hear_wall_clock("n2");
    let mut coordinator = Coordinator::default();
    let extras = Some(Box::new(WriteExtras {
        expiry: Some(Expiry::AfterMs(500)),
        ..WriteExtras::default()
    }));
    let body = KeyRequest { wait_for_owners: true, ..request(Action::Put("meow".into())) };
    let cx = &mut surroundings.context();
    coordinator.begin(7, KeyRequest { extras, ..body }, cx);
    let write = only(coordinator.direct.write_ids());
    for from in ["n1", "n2", "n3"] {
        coordinator.write_responded(write, id(from), Round::First, stored(), cx);
    }
    let Some(Reply::Written(written)) = reply(&mut surroundings) else { panic!("no success") };
    assert_eq!(written.expires_ms, Some(START_MS + 500));
}

#[test]
fn a_ttl_counts_from_the_start_of_the_write_and_the_client_gets_the_expiry() {
    let mut surroundings = Surroundings::new(3);
    surroundings.hear_wall_clock("n2");
    let mut coordinator = Coordinator::default();
    let extras = Some(Box::new(WriteExtras {
        expiry: Some(Expiry::AfterMs(500)),
        ..WriteExtras::default()
    }));
    let asked = KeyRequest { extras, ..request(Action::Put("meow".into())) };
    let cx = &mut surroundings.context();
    coordinator.begin(7, asked, cx);
    let write = only(coordinator.direct.write_ids());
    let expiry = |(_, body)| match body {
        PeerRequest::Put { record, .. } => record.expiry_ms(),
        other => panic!("{other:?}"),
    };
    let expiries: Vec<_> = surroundings.requests().into_iter().map(expiry).collect();
    assert_eq!(expiries, [Some(START_MS + 500); 3]);

    surroundings.pass(MS * 3);
    for from in ["n1", "n2"] {
        let cx = &mut surroundings.context();
        coordinator.write_responded(write, id(from), Round::First, stored(), cx);
    }
    let Some(Reply::Written(written)) = reply(&mut surroundings) else { panic!("no success") };
    assert_eq!(written.expires_ms, Some(START_MS + 500));
}

#[test]
fn peers_are_asked_once_the_own_record_is_known_and_need_not_send_the_same() {
    let mut surroundings = Surroundings::new(3);
    let mut coordinator = start(&mut surroundings, request(Action::Read));
    let requests = surroundings.requests();
    assert_matches!(requests[..], [(to, PeerRequest::Get { known: None, .. })] if to == id("n1"));

    let read = only(coordinator.direct.read_ids());
    let own = record(0);
    let sent = surroundings.now.instant;
    let found = Ok(PeerResponse::Found(Some(own.clone())));
    let cx = &mut surroundings.context();
    coordinator.read_responded(read, id("n1"), sent, found, cx);
    let requests = surroundings.requests();
    let [(peer, PeerRequest::Get { known, .. })] = &requests[..] else { panic!("{requests:?}") };
    assert_eq!(*known, Some(own.stamp()));

    let same = Ok(PeerResponse::Version(Some(own.version)));
    let cx = &mut surroundings.context();
    coordinator.read_responded(read, *peer, sent, same, cx);
    let Some(Reply::Read(crate::ReadReply { receipt, .. })) = reply(&mut surroundings) else {
        panic!("two replicas have answered")
    };
    assert_eq!(receipt.found, Some(own));
}

#[test]
fn a_stale_replica_is_sent_the_newer_record() {
    let mut surroundings = Surroundings::new(3);
    let mut coordinator = start(&mut surroundings, request(Action::Read));
    let read = only(coordinator.direct.read_ids());
    let sent = surroundings.now.instant;
    let found = |found: Option<Record>| Ok(PeerResponse::Found(found));
    let cx = &mut surroundings.context();
    coordinator.read_responded(read, id("n1"), sent, found(None), cx);
    let requests = surroundings.requests();
    let (peer, _) = requests.last().expect("a peer is asked");
    let cx = &mut surroundings.context();
    coordinator.read_responded(read, *peer, sent, found(Some(record(0))), cx);
    let records = vec![(key("cat"), record(0))];
    let repairs = surroundings.internal().into_iter().filter_map(|internal| match internal {
        Internal::Request { body, .. } => Some(body),
        _ => None,
    });
    assert_eq!(repairs.collect::<Vec<_>>(), [PeerRequest::Merge { records }]);
    assert_eq!(surroundings.counters().read_repairs, 1);
}

#[test]
fn answers_that_no_longer_count_are_replaced() {
    let mut surroundings = Surroundings::new(3);
    let mut coordinator = start(&mut surroundings, request(Action::Put("meow".into())));
    let write = only(coordinator.direct.write_ids());
    let cx = &mut surroundings.context();
    coordinator.write_responded(write, id("n2"), Round::First, stored(), cx);
    coordinator.void_responses(id("n2"), cx);
    coordinator.write_responded(write, id("n1"), Round::First, stored(), cx);
    assert_eq!(reply(&mut surroundings), None, "only n1 counts");
    let cx = &mut surroundings.context();
    coordinator.write_responded(write, id("n3"), Round::First, stored(), cx);
    assert_matches!(reply(&mut surroundings), Some(Reply::Written(_)));
}

fn atomic(action: Action) -> KeyRequest {
    let quorum = Quorum::new(3, 2, 2, false).unwrap();
    KeyRequest { quorum, mode: Mode::Atomic, ..request(action) }
}

/// The peers that got requests since the last call, sorted.
fn targets(surroundings: &mut Surroundings) -> Vec<NodeId> {
    let target = |action| match action {
        Output::Send { to, .. } => Some(to),
        _ => None,
    };
    let mut peers: Vec<NodeId> = surroundings.actions().into_iter().filter_map(target).collect();
    peers.sort_unstable();
    peers
}

#[test]
fn a_conditional_write_that_lost_a_race_retries_once_the_silent_owner_is_marked_down() {
    let mut surroundings = Surroundings::new(3);
    let extras = WriteExtras { condition: Some(Condition::Absent), ..WriteExtras::default() };
    let asked = KeyRequest { extras: Some(extras.into()), ..atomic(Action::Delete) };
    let mut coordinator = Coordinator::default();
    coordinator.begin(7, asked, &mut surroundings.context());
    let swap = only(coordinator.proposer.swap_ids());
    coordinator
        .run(&mut surroundings.context(), |it, cx| it.proposer.own_record_read(swap, None, cx));
    assert_eq!(targets(&mut surroundings), [id("n2"), id("n3")]);

    let below = PeerResponse::Below(record(5).version.timestamp);
    for (from, response) in [("n1", PeerResponse::Promised(None)), ("n2", below)] {
        let outcome = Ok(response);
        coordinator.promise_responded(swap, id(from), 1, outcome, &mut surroundings.context());
    }
    surroundings.mark_down(id("n3"));
    coordinator.run(&mut surroundings.context(), Coordinator::peer_down);
    surroundings.pass(MS * 10);
    coordinator.fire(Timer::Rounds(RoundsTimer::Swap(swap)), &mut surroundings.context());
    assert_eq!(targets(&mut surroundings), [id("n2")]);
}

#[test]
fn an_atomic_read_that_meets_a_promise_does_not_wait_for_a_replica_that_is_down() {
    for is_down_before in [true, false] {
        let mut surroundings = Surroundings::new(3);
        let mut coordinator = start(&mut surroundings, atomic(Action::Read));
        let read = only(coordinator.direct.read_ids());
        let sent = surroundings.now;
        let own = Ok(PeerResponse::Found(Some(record(0))));
        coordinator.read_responded(read, id("n1"), sent.instant, own, &mut surroundings.context());
        let (stale, _) = surroundings.requests().pop().expect("a peer gets a request");
        let other = if stale == id("n2") { id("n3") } else { id("n2") };
        let none = Ok(PeerResponse::Found(None));
        coordinator.read_responded(read, stale, sent.instant, none, &mut surroundings.context());
        if is_down_before {
            surroundings.mark_down(other);
        }
        let below = Ok(PeerResponse::Put(PutOutcome::Below(record(5).version.timestamp)));
        coordinator.respond(
            Waiter::Direct(DirectCall::ReadRepair { id: read }),
            stale,
            below,
            &mut surroundings.context(),
        );
        if !is_down_before {
            assert!(
                coordinator.proposer.swap_ids().is_empty(),
                "the third replica may have the record"
            );
            surroundings.mark_down(other);
            coordinator.run(&mut surroundings.context(), Coordinator::peer_down);
        }
        assert_eq!(
            coordinator.proposer.swap_ids().len(),
            1,
            "the read continues as a conditional write"
        );
    }
}

/// The reply to a read whose only other reachable replica gives these responses to a blocking repair.
fn reply_after_repair(responses: Vec<PeerResponse>) -> Option<Reply> {
    let mut surroundings = Surroundings::new(3);
    let mut coordinator = start(&mut surroundings, atomic(Action::Read));
    let read = only(coordinator.direct.read_ids());
    let sent = surroundings.now.instant;
    let own = Ok(PeerResponse::Found(Some(record(3))));
    coordinator.read_responded(read, id("n1"), sent, own, &mut surroundings.context());
    let (stale, _) = surroundings.requests().pop().expect("a peer gets a request");
    let other = if stale == id("n2") { id("n3") } else { id("n2") };
    let cx = &mut surroundings.context();
    coordinator.read_responded(read, stale, sent, Ok(PeerResponse::Found(None)), cx);
    for response in responses {
        coordinator.respond(
            Waiter::Direct(DirectCall::ReadRepair { id: read }),
            stale,
            Ok(response),
            cx,
        );
    }
    coordinator.read_responded(read, other, sent, Err(Failure::Unknown), cx);
    reply(&mut surroundings)
}

#[test]
fn a_replica_that_has_purged_the_key_needs_no_repair() {
    let purged = |number| Record::buried(record(number).version.timestamp);
    for (found, is_repaired) in [(purged(5), true), (purged(1), false), (record(1), false)] {
        let below = PeerResponse::Merged(vec![PutOutcome::Below(record(5).version.timestamp)]);
        let reply = reply_after_repair(vec![below, PeerResponse::Found(Some(found))]);
        assert_eq!(matches!(reply.expect("it has ended"), Reply::Read(_)), is_repaired);
    }
}

#[test]
fn a_read_reports_why_its_repair_was_rejected() {
    let merged = PeerResponse::Merged(vec![PutOutcome::Refused(crate::Refusal::TooFarAhead)]);
    for rejected in [merged, PeerResponse::Refused(crate::Refusal::TooFarAhead)] {
        let Some(Reply::ReadFailed(failure)) = reply_after_repair(vec![rejected]) else {
            panic!("only one replica has the record")
        };
        assert_eq!(failure.reason, Some(crate::Refusal::TooFarAhead));
    }
}

#[test]
fn an_atomic_write_that_meets_promises_continues_in_a_round() {
    let mut surroundings = Surroundings::new(3);
    let mut coordinator = start(&mut surroundings, atomic(Action::Delete));
    let write = only(coordinator.direct.write_ids());
    let cx = &mut surroundings.context();
    for from in ["n1", "n2"] {
        coordinator.write_responded(
            write,
            id(from),
            Round::Asking,
            Ok(PeerResponse::Version(None)),
            cx,
        );
    }
    let below = || Ok(PeerResponse::Put(PutOutcome::Below(record(5).version.timestamp)));
    for (from, outcome) in [("n1", stored()), ("n2", below()), ("n3", below())] {
        coordinator.write_responded(write, id(from), Round::First, outcome, cx);
    }
    assert_eq!(reply(&mut surroundings), None);
    assert_eq!(coordinator.proposer.swap_ids().len(), 1);
}

#[test]
fn a_read_from_the_fast_path_goes_on_whichever_replica_it_has_contacted() {
    for [contacted, other] in [["n2", "n3"].map(id), ["n3", "n2"].map(id)] {
        let mut surroundings = Surroundings::new(3);
        let mut coordinator = Coordinator::default();
        let now = surroundings.now.instant;
        let own = record(0);
        let read = HandedOverRead {
            header: Header {
                commit_time: Default::default(),
                request: 1,
                key: key("k"),
                quorum: Quorum::new(3, 2, 2, false).unwrap(),
                mode: Mode::Plain,
                began: now,
                deadline: now + TIMEOUT,
                scale: TimeoutScale::FIXED,
            },
            own: own.clone(),
            to: contacted,
            asked: now,
            call: 100,
            hedge_after: 10 * MS,
            is_step: false,
        };
        coordinator.direct.take_over_read(101, read, &mut surroundings.context());
        let mut pending = vec![contacted];
        while let Some(from) = pending.pop() {
            let found = PeerResponse::Found(Some(own.clone()));
            let outcome = if from == other { Err(Failure::Refused) } else { Ok(found) };
            coordinator.read_responded(101, from, now, outcome, &mut surroundings.context());
            if coordinator.direct.read_ids() == [101] {
                pending.extend(surroundings.requests().into_iter().map(|(to, _)| to));
            }
        }
        assert_matches!(surroundings.replies()[..], [(1, Reply::Read(_))]);
    }
}

#[test]
fn a_read_retries_a_congested_replica_although_it_has_seen_no_large_value() {
    let mut surroundings = Surroundings::new(3);
    let mut coordinator = start(&mut surroundings, atomic(Action::Read));
    let read = only(coordinator.direct.read_ids());
    let found = PeerResponse::Found(Some(record(0)));
    let waiter = || Waiter::Direct(DirectCall::Read { id: read });
    coordinator.respond(waiter(), id("n1"), Ok(found.clone()), &mut surroundings.context());
    let (congested, _) = surroundings.requests().pop().expect("a peer gets a request");
    let overloaded = Ok(PeerResponse::Refused(crate::Refusal::Overloaded));
    coordinator.respond(waiter(), congested, overloaded, &mut surroundings.context());
    let (other, _) = surroundings.requests().pop().expect("the other peer gets one at once");
    coordinator.respond(waiter(), other, Err(Failure::Unknown), &mut surroundings.context());

    coordinator.fire(Timer::Direct(DirectTimer::ReadAgain(read)), &mut surroundings.context());
    assert_matches!(surroundings.requests()[..], [(to, PeerRequest::Get { .. })] if to == congested);
    coordinator.respond(waiter(), congested, Ok(found), &mut surroundings.context());
    assert_matches!(reply(&mut surroundings), Some(Reply::Read(_)));
}

#[test]
fn a_write_below_the_floor_is_a_possible_hint_for_each_owner_until_that_has_stored_it() {
    let mut surroundings = Surroundings::new(3);
    let mut coordinator = start(&mut surroundings, request(Action::Put("meow".into())));
    let sent = match &surroundings.requests()[0].1 {
        PeerRequest::Put { record, .. } => record.version.timestamp,
        other => panic!("{other:?}"),
    };
    let write = only(coordinator.direct.write_ids());
    let cx = &mut surroundings.context();
    assert_eq!(coordinator.possible_hints(sent, cx), []);
    let lacking = ["n1", "n2", "n3"].map(|owner| (id(owner), sent));
    for (acks, (owner, _)) in lacking.iter().enumerate() {
        let mut hints = coordinator.possible_hints(sent.next(), cx);
        hints.sort_unstable();
        assert_eq!(hints, lacking[acks..]);
        coordinator.write_responded(write, *owner, Round::First, stored(), cx);
    }
    assert_eq!(coordinator.possible_hints(sent.next(), cx), []);
}

#[test]
fn a_plain_write_overtakes_rounds_whose_versions_are_ahead_of_the_time() {
    for rounds_per_phase in [1, 10, 20] {
        let mut surroundings = Surroundings::new(3);
        let mut coordinator = start(&mut surroundings, request(Action::Put("meow".into())));
        let write = only(coordinator.direct.write_ids());
        let step = rounds_per_phase * surroundings.limits().round_operations as u64;
        let mut promise = record(500).version.timestamp;
        for phase in [Round::First, Round::Second, Round::Third, Round::Fourth] {
            let Some((_, PeerRequest::Put { record, .. })) = surroundings.requests().pop() else {
                panic!("{phase:?} has not begun");
            };
            promise = Timestamp::from_bits(promise.bits() + step);
            let is_stored = record.version.timestamp > promise;
            let outcome = if is_stored { PutOutcome::Stored } else { PutOutcome::Below(promise) };
            for from in ["n1", "n2"].map(id) {
                let response = Ok(PeerResponse::Put(outcome.clone()));
                coordinator.write_responded(
                    write,
                    from,
                    phase,
                    response,
                    &mut surroundings.context(),
                );
            }
            if is_stored {
                break;
            }
        }
        assert_matches!(reply(&mut surroundings), Some(Reply::Written(_)), "{rounds_per_phase}");
    }
}

#[test]
fn a_write_without_a_majority_waits_until_a_node_holds_it_as_a_pending_write() {
    let mut surroundings = Surroundings::new(5);
    let quorum = Quorum::new(5, 2, 2, true).unwrap();
    let mut coordinator =
        start(&mut surroundings, KeyRequest { quorum, ..request(Action::Delete) });
    let write = only(coordinator.direct.write_ids());
    surroundings.requests();
    for from in ["n3", "n4"].map(id) {
        let cx = &mut surroundings.context();
        coordinator.write_responded(write, from, Round::First, stored(), cx);
    }
    let requests = surroundings.requests();
    let [(to, PeerRequest::Put { hint_for, .. })] = requests[..] else { panic!("{requests:?}") };
    assert_eq!((to, hint_for), (id("n1"), Some(NodeId::of_pending_writes())));
    let waiter = Waiter::Direct(DirectCall::PendingWrite { id: write });
    coordinator.respond(waiter, to, stored(), &mut surroundings.context());
    assert_matches!(reply(&mut surroundings), Some(Reply::Written(_)));
    assert_eq!(coordinator.pending_write_counts(surroundings.now.instant).unprotected, 0);
}
