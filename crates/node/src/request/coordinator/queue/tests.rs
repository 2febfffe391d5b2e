//! Tests of the queues, and of the forwarding that leads to them.

use std::time::Duration;

use quorate_quorum::{Condition, Failure, Outcome};
use quorate_record::{CausalContext, SiblingSet, Timestamp};

use super::*;
use crate::{
    Forward, KeyAction, KeyOperation, Operation, PeerRequest, PeerResponse, PutOutcome, Reply,
    Update, UpdateError, WireFormat,
    context::routing::Origin,
    request::{KeyRequest, WriteExtras},
    testing::{MS, START_MS, Surroundings, id, key, version},
};

mod redis;
mod retries;

const TIMEOUT: Duration = Duration::from_millis(800);

/// The node n1 of three, and a key whose owners are in the order given.
struct Case {
    surroundings: Surroundings,
    coordinator: Coordinator,
    key: Key,
}

impl Case {
    fn new(owners: [&str; 3]) -> Self {
        let mut surroundings = Surroundings::new(3);
        surroundings.enable_forwarding();
        let ring = surroundings.context().ring.clone();
        let has_owners = |key: &Key| ring.owners_of_key(key.as_bytes()).copied().eq(owners.map(id));
        let key = (0..1_000).map(|number| key(&number.to_string())).find(has_owners).unwrap();
        Self { surroundings, coordinator: Coordinator::default(), key }
    }

    fn preferred() -> Self {
        Self::new(["n1", "n2", "n3"])
    }

    fn forwarding() -> Self {
        Self::new(["n2", "n3", "n1"])
    }

    fn start(&mut self, request: u64, value: &'static str, extras: WriteExtras, timeout: Duration) {
        let body = KeyRequest {
            key: self.key.clone(),
            operation: Operation::Put(value.into()),
            quorum: Quorum::new(3, 2, 2, false).unwrap(),
            atomic: true,
            wait_for_owners: false,
            timeout,
            extras: Some(Box::new(extras)),
        };
        self.coordinator.start(request, body, &mut self.surroundings.context());
    }

    fn add(&mut self, request: u64) {
        self.start(request, "", add(), TIMEOUT);
    }

    fn put(&mut self, request: u64, value: &'static str) {
        self.start(request, value, WriteExtras::default(), TIMEOUT);
    }

    /// The latest swap.
    fn swap(&self) -> u64 {
        *self.coordinator.swaps.keys().max().unwrap()
    }

    /// Two owners promise and report `found`.
    fn promise(&mut self, found: Option<Record>) {
        let swap = self.swap();
        for from in ["n1", "n2"] {
            let (response, cx) =
                (Ok(PeerResponse::Promised(found.clone())), &mut self.surroundings.context());
            self.coordinator.promise_responded(swap, id(from), 1, response, cx);
        }
    }

    /// Two owners store the record of the round.
    fn store(&mut self) {
        let swap = self.swap();
        for from in ["n1", "n2"] {
            let (response, cx) =
                (Ok(PeerResponse::Put(PutOutcome::Stored)), &mut self.surroundings.context());
            self.coordinator.swap_write_responded(swap, id(from), 2, response, cx);
        }
    }

    /// The sums in the replies since the last call, by request.
    fn sums(&mut self) -> Vec<(u64, String)> {
        let sum = |(request, reply)| match reply {
            Reply::Updated(it) => (request, String::from_utf8(it.value.unwrap().to_vec()).unwrap()),
            other => panic!("{other:?}"),
        };
        self.surroundings.replies().into_iter().map(sum).collect()
    }

    /// The peer that has got the only request since the last call, which is a forwarded operation.
    fn forwarded_to(&mut self) -> NodeId {
        match self.surroundings.requests()[..] {
            [(to, PeerRequest::Forward(_))] => to,
            ref other => panic!("{other:?}"),
        }
    }

    /// Ends the call of the only operation that is being forwarded.
    fn respond(&mut self, from: &str, response: Result<PeerResponse, Failure>) {
        let forward = (0..100).find(|id| self.coordinator.forwarding.request_of(*id).is_some());
        let cx = &mut self.surroundings.context();
        self.coordinator.forward_responded(forward.unwrap(), id(from), response, cx);
    }

    /// Serves an operation that n2 has forwarded, and returns the immediate responses.
    fn serve(&mut self, action: KeyAction, deadline_ms: u64) -> Vec<PeerResponse> {
        let origin = Origin::Peer { node: id("n2"), via: 1, id: 1, format: WireFormat::Tagged };
        let forward =
            Forward::new(self.key.clone(), KeyOperation::new(action), TIMEOUT, deadline_ms);
        self.coordinator.serve_forward(
            origin,
            forward,
            None,
            false,
            &mut self.surroundings.context(),
        );
        self.surroundings.responses()
    }
}

fn add() -> WriteExtras {
    WriteExtras { update: Some(Update::Add(1)), ..WriteExtras::default() }
}

fn counter(value: &'static str) -> Option<Record> {
    Some(Record::live(past(1), value))
}

/// A version that n2 has issued `ms` milliseconds before the start.
fn past(ms: u64) -> Version {
    Version { timestamp: Timestamp::from_wall_ms(START_MS - ms), ..version(0) }
}

fn outcome(reply: &Reply) -> Outcome {
    match reply {
        Reply::WriteFailed { failure, .. } => failure.error.outcome(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_round_applies_all_that_wait_and_those_that_arrive_before_the_promises() {
    let mut case = Case::preferred();
    (1..=3).for_each(|request| case.add(request));
    case.promise(None);
    case.store();
    assert_eq!(case.sums(), [(1, "1".into())]);
    case.add(4);
    case.promise(counter("1"));
    assert_eq!(case.sums(), [], "nothing is durable yet");
    case.store();
    assert_eq!(case.sums(), [(2, "2".into()), (3, "3".into()), (4, "4".into())]);
    let counters = case.coordinator.round_counters();
    assert_eq!((counters.rounds, counters.operations), (2, 4));
}

#[test]
fn a_round_without_changes_writes_the_record_back_for_an_operation_that_joined_late() {
    let mut case = Case::preferred();
    case.add(1);
    case.promise(counter("text"));
    assert_eq!(case.surroundings.replies(), [(1, Reply::NotUpdated(UpdateError::NotAnInteger))]);
    (2..=3).for_each(|request| case.add(request));
    case.promise(counter("text"));
    assert_eq!(case.surroundings.replies(), []);
    case.store();
    assert_eq!(case.surroundings.replies().len(), 2);
}

#[test]
fn the_condition_of_a_round_does_not_apply_to_an_operation_that_joined_late() {
    let mut case = Case::preferred();
    case.add(1);
    case.promise(counter("text"));
    case.start(2, "", WriteExtras { condition: Some(Condition::Present), ..add() }, TIMEOUT);
    case.add(3);
    case.promise(counter("text"));
    case.surroundings.requests();

    case.coordinator.relocate_swap(case.swap(), &mut case.surroundings.context());
    let requests = case.surroundings.requests();
    let has_no_condition = |it| matches!(it, &PeerRequest::Promise { condition: None, .. });
    assert!(!requests.is_empty() && requests.iter().all(|(_, it)| has_no_condition(it)));
}

#[test]
fn a_full_queue_rejects_operations() {
    let mut case = Case::preferred();
    let limits = case.surroundings.limits();
    (limits.queued_operations, limits.queued_operation_bytes, limits.round_operations) = (2, 7, 1);
    case.add(1);
    (2..=3).for_each(|request| case.put(request, "1000"));
    (4..=5).for_each(|request| case.add(request));
    assert_eq!(case.surroundings.replies(), [3, 5].map(|it| (it, Refusal::Overloaded.into())));
    let full = [Capacity::QueuedOperations, Capacity::QueuedOperationBytes];
    assert_eq!(full.map(|capacity| case.surroundings.times_full(capacity)), [1, 1]);
    for request in [1, 2, 4] {
        case.promise(None);
        case.store();
        assert!(matches!(case.surroundings.replies()[..], [(it, _)] if it == request));
    }
    assert_eq!((case.coordinator.queues.rounds(), case.coordinator.queues.waiting_bytes), (0, 0));
}

#[test]
fn an_operation_that_times_out_has_an_unknown_outcome_only_if_its_record_was_sent() {
    for (is_sent, expected, sum) in
        [(false, Outcome::Rejected, "1"), (true, Outcome::Indeterminate, "2")]
    {
        let mut case = Case::preferred();
        case.add(1);
        case.start(2, "", add(), 5 * MS);
        case.add(3);
        case.promise(None);
        case.store();
        case.sums();
        let short = *case.coordinator.queues.operations.keys().min().unwrap();
        is_sent.then(|| case.promise(None));
        case.surroundings.pass(5 * MS);
        case.coordinator.operation_timed_out(short, &mut case.surroundings.context());
        assert_eq!(outcome(&case.surroundings.replies()[0].1), expected);
        (!is_sent).then(|| case.promise(None));
        case.store();
        assert_eq!(case.sums(), [(3, sum.into())]);
    }
}

#[test]
fn a_key_with_siblings_is_not_updated_and_matches_no_version() {
    let mut set = SiblingSet::default();
    let [_, newest] =
        [2, 1].map(|ms| set.write(&CausalContext::default(), Record::live(past(ms), "1")));
    let if_newest = WriteExtras { condition: Some(Condition::AnyOf(vec![newest])), ..add() };
    let (conflict, failed) = (
        Reply::NotUpdated(UpdateError::Siblings),
        Reply::ConditionFailed { current: Some(newest) },
    );
    for (extras, expected) in [(add(), conflict), (if_newest, failed)] {
        let mut case = Case::preferred();
        case.start(1, "", extras, TIMEOUT);
        case.promise(Some(set.to_record()));
        assert_eq!(case.surroundings.replies(), [(1, expected)]);
    }
}

#[test]
fn an_atomic_write_is_forwarded_only_while_its_key_is_contended() {
    let is_version =
        |(_, body): &(NodeId, PeerRequest)| matches!(body, PeerRequest::Version { .. });
    let mut case = Case::forwarding();
    case.put(1, "meow");
    assert!(case.surroundings.requests().iter().all(is_version));
    case.coordinator.note_contention(&case.key, &case.surroundings.context());
    case.put(2, "meow");
    assert_eq!(case.forwarded_to(), id("n2"));
    case.respond("n2", Ok(PeerResponse::Declined));
    assert_eq!(case.surroundings.requests().iter().filter(|it| is_version(it)).count(), 3);
    assert_eq!(case.surroundings.counters().writes, 2);
}

#[test]
fn a_forwarded_operation_runs_locally_only_if_it_certainly_had_no_effect() {
    let mut case = Case::forwarding();
    case.add(1);
    assert_eq!(case.forwarded_to(), id("n2"));
    case.respond("n2", Err(Failure::Unknown));
    assert_eq!(outcome(&case.surroundings.replies()[0].1), Outcome::Indeterminate);
    assert_eq!(case.coordinator.open_requests(), 0);

    case.add(2);
    assert_eq!(case.forwarded_to(), id("n2"));
    case.respond("n2", Err(Failure::Refused));
    case.promise(None);
    case.store();
    assert_eq!(case.sums(), [(2, "1".into())]);
}

#[test]
fn the_next_owner_takes_over_from_one_that_is_down_or_does_not_respond() {
    let mut case = Case::forwarding();
    case.add(1);
    assert_eq!(case.forwarded_to(), id("n2"));
    case.surroundings.pass(TIMEOUT);
    case.respond("n2", Err(Failure::Unknown));
    case.add(2);
    assert_eq!(case.forwarded_to(), id("n3"));
    case.surroundings.pass(10 * TIMEOUT);
    case.add(3);
    assert_eq!(case.forwarded_to(), id("n2"));
    case.surroundings.mark_down(id("n2"));
    case.add(4);
    assert_eq!(case.forwarded_to(), id("n3"));
}

#[test]
fn a_node_that_stops_finishes_the_operations_of_its_peers_first() {
    let mut case = Case::preferred();
    let is_needed =
        |case: &Case| case.coordinator.coordinates_for_peers(case.surroundings.now.instant);
    assert!(!is_needed(&case));
    case.serve(KeyAction::Update(Update::Add(1)), START_MS + 700);
    case.coordinator.stop_accepting_forwards();
    case.surroundings.pass(300 * MS);
    assert!(is_needed(&case));
    case.promise(None);
    case.store();
    assert!(matches!(case.surroundings.responses()[..], [PeerResponse::Forwarded(_)]));
    assert!(is_needed(&case), "the response has not been sent yet");
    case.surroundings.pass(100 * MS);
    assert!(!is_needed(&case));
}

#[test]
fn a_preferred_coordinator_returns_the_operations_that_it_should_not_run() {
    let (add, later) = (KeyAction::Update(Update::Add(1)), START_MS + 700);
    let mut case = Case::preferred();
    assert_eq!(case.serve(add.clone(), START_MS), [PeerResponse::Refused(Refusal::TooLate)]);
    assert_eq!(case.serve(KeyAction::Delete, later), [PeerResponse::Declined]);
    assert_eq!(case.serve(KeyAction::Unknown, later), [PeerResponse::Declined]);
    assert_eq!(case.serve(add.clone(), later), []);
    assert_eq!(case.serve(KeyAction::Delete, later), []);
    case.coordinator.stop_accepting_forwards();
    assert_eq!(case.serve(add.clone(), later), [PeerResponse::Refused(Refusal::NotOwner)]);

    let mut case = Case::preferred();
    ["n2", "n3"].into_iter().for_each(|peer| case.surroundings.mark_down(id(peer)));
    assert_eq!(case.serve(add, later), [PeerResponse::Refused(Refusal::NotOwner)]);
}

#[test]
fn a_coordinator_that_cannot_persist_its_clock_ceiling_rejects_further_operations() {
    let (mut case, add) = (Case::preferred(), KeyAction::Update(Update::Add(1)));
    case.surroundings.pass(Duration::from_secs(3_600));
    for _ in 0..2 {
        assert_eq!(case.serve(add.clone(), u64::MAX), []);
        case.surroundings.pass(20 * MS);
    }
    assert_eq!(case.serve(add, u64::MAX), [PeerResponse::Refused(Refusal::NotOwner)]);
}

#[test]
fn an_operation_above_the_level_of_the_cluster_is_not_forwarded() {
    let mut case = Case::forwarding();
    let began = case.surroundings.now.instant;
    let pending = PendingOperation {
        sender: Sender::Client { request: 1 },
        key: case.key.clone(),
        operation: KeyOperation::new(KeyAction::Unknown),
        began,
        deadline: began + TIMEOUT,
        retry: Default::default(),
    };
    case.coordinator.route(pending, &mut case.surroundings.context());
    assert_eq!((case.coordinator.forwarding.len(), case.coordinator.queues.len()), (0, 1));
}
