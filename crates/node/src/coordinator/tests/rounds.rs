//! Tests of the queues, and of the forwarding that leads to them.

use std::{assert_matches, time::Duration};

use quorate_quorum::{Condition, Outcome, Quorum};
use quorate_record::{CausalContext, Key, Record, SiblingSet, Timestamp, Version};

use super::*;
use crate::{
    Capacity, Forward, KeyAction, KeyOperation, OperationOutcome, OperationResult, PeerRequest,
    PutOutcome, Refusal, Reply, Update, UpdateError, WireFormat,
    context::{
        routing::Origin,
        waiters::{RoundsCall, RoundsTimer},
    },
    request::{
        Action, TimeoutScale, WriteExtras,
        header::{Earlier, Mode},
    },
    rounds::pending::{PendingOperation, Sender, indeterminate},
    testing::{MS, START_MS, Surroundings, id, key, version},
};

mod built_replies;
mod faulty_owners;
mod large_roots;
mod locks;
mod read_repair;
mod redis;
mod retries;

const TIMEOUT: Duration = Duration::from_millis(800);

/// The node n1 of three, and a key whose owners are in the order given.
struct Case {
    surroundings: Surroundings,
    coordinator: Coordinator,
    key: Key,
    /// The latest swap that has got the local record.
    begun: Option<u64>,
}

impl Case {
    fn new(owners: [&str; 3]) -> Self {
        let mut surroundings = Surroundings::new(3);
        let ring = surroundings.context().ring.clone();
        let has_owners = |key: &Key| ring.owners_of_key(key.as_bytes()).copied().eq(owners.map(id));
        let key = (0..1_000).map(|number| key(&number.to_string())).find(has_owners).unwrap();
        Self { surroundings, coordinator: Coordinator::default(), key, begun: None }
    }

    fn preferred() -> Self {
        Self::new(["n1", "n2", "n3"])
    }

    fn forwarding() -> Self {
        Self::new(["n2", "n3", "n1"])
    }

    fn request(
        &self,
        action: Action,
        condition: Option<Condition<Version>>,
        timeout: Duration,
    ) -> KeyRequest {
        KeyRequest {
            commit_time: Default::default(),
            key: self.key.clone(),
            action,
            quorum: Quorum::new(3, 2, 2, false).unwrap(),
            mode: Mode::Atomic,
            wait_for_owners: false,
            timeout,
            scale: TimeoutScale::DEFAULT,
            extras: WriteExtras { condition, ..WriteExtras::default() }.boxed(),
        }
    }

    fn start(
        &mut self,
        request: u64,
        action: Action,
        condition: Option<Condition<Version>>,
        timeout: Duration,
    ) {
        let body = self.request(action, condition, timeout);
        self.coordinator.begin(request, body, &mut self.surroundings.context());
    }

    fn add(&mut self, request: u64) {
        self.start(request, add(), None, TIMEOUT);
    }

    fn put(&mut self, request: u64, value: &'static str) {
        self.start(request, Action::Put(value.into()), None, TIMEOUT);
    }

    fn call(&mut self, call: impl FnOnce(&mut Coordinator, &mut Context<'_>)) {
        self.coordinator.run(&mut self.surroundings.context(), call);
    }

    /// The latest swap.
    fn swap(&self) -> u64 {
        self.coordinator.proposer.swap_ids().pop().unwrap()
    }

    /// Whether this node coordinates nothing of the key.
    fn is_idle(&self) -> bool {
        !self.coordinator.proposer.is_busy(&self.key)
    }

    /// Completes the read of the local record, if the latest swap waits for it. Returns the id of the swap.
    fn begin_round(&mut self) -> u64 {
        let swap = self.swap();
        if self.begun.replace(swap) != Some(swap) {
            self.call(|it, cx| it.proposer.own_record_read(swap, None, cx));
        }
        swap
    }

    /// Two owners promise and report `found`.
    fn promise(&mut self, found: Option<Record>) {
        let swap = self.begin_round();
        for from in ["n1", "n2"] {
            let response = Ok(PeerResponse::Promised(found.clone()));
            let cx = &mut self.surroundings.context();
            self.coordinator.promise_responded(swap, id(from), 1, response, cx);
        }
    }

    /// Two owners store the record of the round.
    fn store(&mut self) {
        let swap = self.swap();
        for from in ["n1", "n2"] {
            let response = Ok(PeerResponse::Put(PutOutcome::Stored));
            let cx = &mut self.surroundings.context();
            self.coordinator.respond(
                Waiter::Rounds(RoundsCall::SwapWrite { id: swap, phase: 2 }),
                id(from),
                response,
                cx,
            );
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
            [(to, PeerRequest::ForwardWithTicket(..))] => to,
            ref other => panic!("{other:?}"),
        }
    }

    /// Ends the call of the only operation that is being forwarded.
    fn respond(&mut self, from: &str, response: Result<PeerResponse, Failure>) {
        let (forward, ..) = self.coordinator.forwarder.copies()[0];
        let cx = &mut self.surroundings.context();
        self.coordinator.respond(
            Waiter::Rounds(RoundsCall::Forward { id: forward }),
            id(from),
            response,
            cx,
        );
    }

    /// Serves an operation that n2 has forwarded, and returns the immediate responses.
    fn serve(&mut self, action: KeyAction, deadline_ms: u64) -> Vec<PeerResponse> {
        let origin = Origin::Peer { node: id("n2"), via: 1, id: 1, format: WireFormat::Tagged };
        let forward =
            Forward::new(self.key.clone(), KeyOperation::new(action), TIMEOUT, deadline_ms);
        self.call(|it, cx| it.serve_forward(origin, forward, None, false, cx));
        self.surroundings.responses()
    }
}

fn add() -> Action {
    Action::Update(Update::Add(1))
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
    (1..=2).for_each(|request| case.add(request));
    case.promise(counter("text"));
    assert_eq!(case.surroundings.replies(), [(1, Reply::NotUpdated(UpdateError::NotAnInteger))]);
    case.add(3);
    case.promise(counter("text"));
    assert_eq!(case.surroundings.replies(), []);
    case.store();
    assert_eq!(case.surroundings.replies().len(), 2);
}

#[test]
fn the_condition_of_a_round_does_not_apply_to_an_operation_that_joined_late() {
    let mut case = Case::preferred();
    case.add(1);
    case.start(2, add(), Some(Condition::Present), TIMEOUT);
    case.promise(counter("text"));
    case.add(3);
    case.promise(counter("text"));
    case.surroundings.requests();

    case.call(|it, cx| it.proposer.relocate(cx));
    let requests = case.surroundings.requests();
    let has_no_condition =
        |it: &PeerRequest| matches!(it, PeerRequest::Prepare(it) if it.condition.is_none());
    assert!(!requests.is_empty() && requests.iter().all(|(_, it)| has_no_condition(it)));
}

#[test]
fn a_full_queue_rejects_operations() {
    let mut case = Case::preferred();
    let limits = case.surroundings.limits();
    limits.queued_operations = 2;
    limits.queued_operation_bytes = 7;
    limits.round_operations = 1;
    case.add(1);
    (2..=3).for_each(|request| case.put(request, "1000"));
    (4..=5).for_each(|request| case.add(request));
    assert_eq!(case.surroundings.replies(), [3, 5].map(|it| (it, Refusal::Overloaded.into())));
    let full = [Capacity::QueuedOperations, Capacity::QueuedOperationBytes];
    assert_eq!(full.map(|capacity| case.surroundings.times_full(capacity)), [1, 1]);
    for request in [1, 2, 4] {
        case.promise(None);
        case.store();
        assert_matches!(case.surroundings.replies()[..], [(it, _)] if it == request);
    }
    assert!(case.is_idle());
}

#[test]
fn a_timeout_in_the_queue_counts_as_overload_only_if_the_queue_exceeds_one_round() {
    for (round_operations, is_overloaded) in [(2, true), (3, false)] {
        let mut case = Case::preferred();
        case.surroundings.limits().round_operations = round_operations;
        (1..=3).for_each(|request| case.add(request));
        case.start(4, add(), None, 5 * MS);
        let short = case.coordinator.proposer.operation_ids()[3];
        case.surroundings.pass(5 * MS);
        case.coordinator
            .fire(Timer::Rounds(RoundsTimer::Operation(short)), &mut case.surroundings.context());
        let [(4, reply)] = &case.surroundings.replies()[..] else { panic!("no reply") };
        assert_eq!(*reply == Refusal::Overloaded.into(), is_overloaded, "{reply:?}");
        let count = u64::from(is_overloaded);
        assert_eq!(case.surroundings.counters().refused_overloaded, count);
        assert_eq!(case.surroundings.times_full(Capacity::RoundOperations), count);
    }
}

#[test]
fn an_operation_that_times_out_has_an_unknown_outcome_only_if_its_record_was_sent() {
    for (is_sent, expected, sum) in
        [(false, Outcome::Rejected, "1"), (true, Outcome::Indeterminate, "2")]
    {
        let mut case = Case::preferred();
        case.add(1);
        case.start(2, add(), None, 5 * MS);
        case.add(3);
        case.promise(None);
        case.store();
        case.sums();
        let short = case.coordinator.proposer.operation_ids()[0];
        is_sent.then(|| case.promise(None));
        case.surroundings.pass(5 * MS);
        case.coordinator
            .fire(Timer::Rounds(RoundsTimer::Operation(short)), &mut case.surroundings.context());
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
    let if_newest = Some(Condition::AnyOf(vec![newest]));
    let conflict = Reply::NotUpdated(UpdateError::Siblings);
    let failed = Reply::ConditionFailed { current: Some(newest) };
    for (condition, expected) in [(None, conflict), (if_newest, failed)] {
        let mut case = Case::preferred();
        case.start(1, add(), condition, TIMEOUT);
        case.promise(Some(set.to_record()));
        assert_eq!(case.surroundings.replies(), [(1, expected)]);
    }
}

#[test]
fn the_next_owner_takes_over_from_one_that_is_down_or_has_lost_a_copy() {
    let mut case = Case::distant();
    case.add(1);
    assert_eq!(case.forwarded_to(), id("n2"));
    case.respond("n2", Err(Failure::Unknown));
    assert_eq!(case.forwarded_to(), id("n3"));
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
    case.coordinator.forwarder.stop_serving();
    case.surroundings.pass(300 * MS);
    assert!(is_needed(&case));
    case.promise(None);
    case.store();
    assert_matches!(case.surroundings.responses()[..], [PeerResponse::Forwarded(_)]);
    assert!(is_needed(&case), "the response has not been sent yet");
    case.surroundings.pass(100 * MS);
    assert!(!is_needed(&case));
}

#[test]
fn a_preferred_coordinator_returns_the_operations_that_it_should_not_run() {
    let add = KeyAction::Update(Update::Add(1));
    let later = START_MS + 700;
    let mut case = Case::preferred();
    assert_eq!(case.serve(add.clone(), START_MS), [PeerResponse::Refused(Refusal::TooLate)]);
    assert_eq!(case.serve(KeyAction::Unknown, later), [PeerResponse::Declined]);
    assert_eq!(case.serve(add.clone(), later), []);
    assert_eq!(case.serve(KeyAction::Delete, later), []);
    case.coordinator.forwarder.stop_serving();
    assert_eq!(case.serve(add.clone(), later), [PeerResponse::Refused(Refusal::NotOwner)]);

    let mut case = Case::preferred();
    ["n2", "n3"].into_iter().for_each(|peer| case.surroundings.mark_down(id(peer)));
    assert_eq!(case.serve(add, later), [PeerResponse::Refused(Refusal::NotOwner)]);
}

#[test]
fn a_coordinator_that_cannot_persist_its_clock_ceiling_rejects_further_operations() {
    let mut case = Case::preferred();
    let add = KeyAction::Update(Update::Add(1));
    case.surroundings.pass(Duration::from_hours(1));
    for _ in 0..2 {
        assert_eq!(case.serve(add.clone(), u64::MAX), []);
        case.begin_round();
        case.surroundings.pass(20 * MS);
    }
    assert_eq!(case.serve(add, u64::MAX), [PeerResponse::Refused(Refusal::NotOwner)]);
}

#[test]
fn a_node_that_cannot_persist_its_ceiling_lets_the_next_owner_coordinate() {
    let mut case = Case::preferred();
    case.surroundings.persist_ceiling(false);
    case.add(1);
    assert_eq!(case.forwarded_to(), id("n2"));

    case.surroundings.persist_ceiling(true);
    let preference = crate::rounds::forwarder::Preference::default();
    assert_eq!(preference.preferred(&case.key, &case.surroundings.context()), id("n1"));
}

#[test]
fn a_round_that_keeps_losing_follows_the_clock_of_the_winner() {
    let mut case = Case::preferred();
    case.add(1);
    let swap = case.swap();
    case.call(|it, cx| it.proposer.own_record_read(swap, None, cx));
    let mut leads_ms = Vec::new();
    for phase in 1..=4 {
        let Some((_, PeerRequest::Prepare(prepare))) = case.surroundings.requests().pop() else {
            panic!("attempt {phase} has not begun");
        };
        let now_ms = case.surroundings.now.wall_ms;
        leads_ms.push(prepare.version.timestamp.wall_ms() - now_ms);
        for from in ["n1", "n2"] {
            let response = Ok(PeerResponse::Below(Timestamp::from_wall_ms(now_ms + 300)));
            let cx = &mut case.surroundings.context();
            case.coordinator.promise_responded(swap, id(from), phase, response, cx);
        }
        case.surroundings.pass(50 * MS);
        case.coordinator
            .fire(Timer::Rounds(RoundsTimer::Swap(swap)), &mut case.surroundings.context());
    }
    assert_eq!(leads_ms, [0, 250, 250, 300]);
}
