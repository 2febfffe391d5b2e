//! Tests of forwarded operations that race with an atomic write, which replaces the results in the key's record.

use std::assert_matches;

use quorate_quorum::internal::{Ticket, Tickets};

use super::*;
use crate::context::waiters::{RoundsCall, RoundsTimer};

impl Case {
    /// n1 is too far from a majority to coordinate, unless the other owners fail it.
    pub(super) fn distant() -> Self {
        let mut case = Self::forwarding();
        case.surroundings.distances().reported(id("n1"), 20 * MS);
        case
    }

    /// The id, the receiver and the ticket of the only operation that is being forwarded.
    fn copy(&self) -> (u64, NodeId, Ticket<Timestamp, Version>) {
        let copies = self.coordinator.forwarder.copies();
        let [(forward, sent)] = copies[..] else { panic!("{copies:?}") };
        (forward, sent.to, sent.ticket.unwrap())
    }

    /// Forwards an operation to n2, which responds neither to it nor to a ping. Returns the id of that forward.
    fn add_and_take_back(&mut self) -> u64 {
        self.add(1);
        let (first, ..) = self.copy();
        for _ in 0..10 {
            self.surroundings.pass(10 * MS);
            self.coordinator
                .fire(Timer::Rounds(RoundsTimer::Forwards), &mut self.surroundings.context());
        }
        assert_eq!(self.copy().1, id("n3"));
        first
    }

    /// Begins the round of an operation that n3 has forwarded, and returns the id of its swap.
    fn serve_copy(&mut self, ticket: Ticket<Timestamp, Version>) -> u64 {
        self.receive_copy(Update::Add(1), ticket);
        self.begin_round()
    }

    fn receive_copy(&mut self, update: Update, ticket: Ticket<Timestamp, Version>) {
        let origin = Origin::Peer { node: id("n3"), via: 1, id: 1, format: WireFormat::Tagged };
        let operation = KeyOperation::new(KeyAction::Update(update));
        let forward = Forward::new(self.key.clone(), operation, TIMEOUT, u64::MAX);
        self.call(|it, cx| it.serve_forward(origin, forward, Some(ticket), false, cx));
    }

    /// Only this node accepts a phase of a swap, because its peers have promised the key to another coordinator.
    fn lose_race(&mut self, waiter: Waiter, accepted: PeerResponse, rejected: PeerResponse) {
        for (from, response) in [("n1", accepted), ("n2", rejected.clone()), ("n3", rejected)] {
            let cx = &mut self.surroundings.context();
            self.coordinator.respond(waiter, id(from), Ok(response), cx);
        }
    }

    /// Applies `count` forwarded operations that each return a value of `bytes`, while a distant coordinator is preferred.
    /// Returns the id of the swap.
    fn apply_copies(&mut self, count: usize, bytes: usize) -> u64 {
        self.surroundings.distances().set(id("n2"), 100 * MS);
        let mut tickets = Tickets::new(1);
        // A recent promise lets all the operations share the first round.
        let cx = &mut self.surroundings.context();
        cx.recent_rounds.note_promise(&self.key, past(3).timestamp, None, cx.now.instant);
        for _ in 0..count {
            let ticket = tickets.issue(0).forward(past(1).timestamp);
            self.receive_copy(redis::update("GETEX k EX 600"), ticket);
        }
        let swap = self.begin_round();
        self.promise(Some(Record::live(past(2), vec![0; bytes])));
        swap
    }

    /// The record of a round that was sent since the last call.
    fn sent_record(&mut self) -> Option<Record> {
        self.surroundings.requests().into_iter().find_map(|(_, it)| match it {
            PeerRequest::Put { record, .. } | PeerRequest::PutAndPromise { record, .. } => {
                Some(record)
            }
            _ => None,
        })
    }

    fn respond_to_reply(
        &mut self,
        swap: u64,
        member: u64,
        response: Result<PeerResponse, Failure>,
    ) {
        let waiter = Waiter::Rounds(RoundsCall::KeepResult { id: swap, phase: 1, member });
        self.coordinator.respond(waiter, id("n3"), response, &mut self.surroundings.context());
    }

    fn respond_late(&mut self, forward: u64, response: PeerResponse) {
        let cx = &mut self.surroundings.context();
        self.coordinator.respond(
            Waiter::Rounds(RoundsCall::Forward { id: forward }),
            id("n2"),
            Ok(response),
            cx,
        );
    }

    fn unknown(&mut self) -> PeerResponse {
        PeerResponse::Forwarded(Box::new(indeterminate(None, &self.surroundings.context())))
    }
}

#[test]
fn a_late_copy_without_effect_allows_another_retry() {
    for responds_before_retry in [true, false] {
        let mut case = Case::distant();
        let first = case.add_and_take_back();
        let (.., retry) = case.copy();
        let unknown = case.unknown();
        assert!(retry.doubt.is_some_and(|it| it < retry.from));
        let returned = PeerResponse::Below(retry.doubt.unwrap());
        if responds_before_retry {
            case.respond_late(first, returned);
            case.respond("n3", Ok(unknown));
        } else {
            case.respond("n3", Ok(unknown));
            case.respond_late(first, returned);
        }
        assert!(case.surroundings.replies().is_empty());
        assert_eq!(case.copy().2.doubt, Some(retry.from), "the retry itself is still in doubt");
    }
}

#[test]
fn an_operation_whose_copies_had_no_effect_is_rejected() {
    let mut case = Case::distant();
    let first = case.add_and_take_back();
    let overloaded = PeerResponse::Refused(Refusal::Overloaded);
    case.respond_late(first, overloaded.clone());
    case.respond("n3", Ok(overloaded));
    assert_eq!(case.surroundings.replies()[0].1, Refusal::Overloaded.into());
}

#[test]
fn a_late_copy_that_may_have_been_stored_keeps_the_outcome_unknown() {
    let mut case = Case::distant();
    let first = case.add_and_take_back();
    let unknown = case.unknown();
    case.respond("n3", Ok(unknown.clone()));
    case.surroundings.pass(1_000 * MS);
    case.respond_late(first, unknown);
    assert_eq!(outcome(&case.surroundings.replies()[0].1), Outcome::Indeterminate);
}

#[test]
fn a_retry_that_finds_the_results_replaced_adds_no_doubt_and_removes_none() {
    for is_first_copy_returned in [false, true] {
        let mut case = Case::distant();
        let mut sender = Case::distant();
        let first = sender.add_and_take_back();
        let (.., retry) = sender.copy();
        case.serve_copy(retry);
        let version = Version { timestamp: retry.from, ..past(1) };
        case.promise(counter("1").map(|it| Record { version, ..it }));
        case.store();
        sender.respond("n3", Ok(case.surroundings.responses().remove(0)));
        if is_first_copy_returned {
            sender.respond_late(first, PeerResponse::Declined);
            assert_eq!(sender.copy().2.doubt, None);
        } else {
            sender.surroundings.pass(1_000 * MS);
            let cx = &mut sender.surroundings.context();
            sender.coordinator.respond(
                Waiter::Rounds(RoundsCall::Forward { id: first }),
                id("n2"),
                Err(Failure::Unknown),
                cx,
            );
            assert_eq!(outcome(&sender.surroundings.replies()[0].1), Outcome::Indeterminate);
        }
    }
}

#[test]
fn a_coordinator_that_yields_puts_an_operation_in_doubt_only_if_it_has_sent_its_record() {
    for has_sent_record in [false, true] {
        let mut case = Case::distant();
        let swap = case.serve_copy(Tickets::new(1).issue(0).forward(past(1).timestamp));
        if has_sent_record {
            case.promise(None);
        }
        case.call(|it, cx| it.proposer.yield_round(swap, cx));
        let waiter = if has_sent_record {
            Waiter::Rounds(RoundsCall::SwapWrite { id: swap, phase: 2 })
        } else {
            Waiter::Rounds(RoundsCall::Promise { id: swap, phase: 1 })
        };
        for from in ["n1", "n2", "n3"].map(id) {
            let cx = &mut case.surroundings.context();
            case.coordinator.respond(waiter, from, Err(Failure::Unknown), cx);
        }

        let mut sender = Case::distant();
        sender.add(1);
        sender.respond("n2", Ok(case.surroundings.responses().remove(0)));
        let (_, to, retry) = sender.copy();
        assert_eq!((to, retry.doubt.is_some()), (id("n3"), has_sent_record));
    }
}

#[test]
fn a_record_is_sent_only_once_the_senders_have_the_replies_that_do_not_fit_in_it() {
    for (count, bytes, sent_ahead) in [(4, 4 << 10, 0), (1, 20 << 10, 1), (16, 4 << 10, 9)] {
        let mut case = Case::distant();
        let swap = case.apply_copies(count, bytes);
        let members = case.coordinator.proposer.operation_ids();
        for &member in &members[count - sent_ahead..] {
            assert_eq!(case.sent_record(), None);
            case.respond_to_reply(swap, member, Ok(PeerResponse::CommitAllowed));
        }
        assert!(case.sent_record().is_some());

        let [stored, outbid] =
            [PutOutcome::Stored, PutOutcome::Below(past(0).timestamp)].map(PeerResponse::Put);
        case.lose_race(
            Waiter::Rounds(RoundsCall::SwapWrite { id: swap, phase: 2 }),
            stored,
            outbid,
        );
        assert_eq!(case.surroundings.responses().len(), count, "all can move to the winner");
    }
}

#[test]
fn an_operation_whose_sender_does_not_confirm_its_large_reply_has_no_effect() {
    for response in
        [Ok(PeerResponse::Declined), Ok(PeerResponse::Unsupported), Err(Failure::Unknown)]
    {
        let mut case = Case::distant();
        let swap = case.apply_copies(1, 20 << 10);
        case.respond_to_reply(swap, case.coordinator.proposer.operation_ids()[0], response);
        assert!(case.sent_record().is_none_or(|it| it.expiry_ms().is_none()));
    }
}

#[test]
fn a_stuck_operation_goes_to_the_next_owner_only_if_there_is_time_to_take_it_back_again() {
    for (timeout, is_local) in [(2_000 * MS, false), (600 * MS, true)] {
        let mut case = Case::distant();
        case.start(1, add(), None, timeout);
        // In one step, the time would count as a stall of this node.
        for _ in 0..50 {
            case.surroundings.pass(timeout / 100);
            case.coordinator
                .fire(Timer::Rounds(RoundsTimer::Forwards), &mut case.surroundings.context());
            case.coordinator.forwarder.probe_ended(id("n2"));
        }
        assert_eq!(case.coordinator.proposer.len(), usize::from(is_local));
    }
}

#[test]
fn a_round_that_is_rejected_for_its_clock_gives_way_at_once_and_its_error_names_the_clock() {
    let mut case = Case::forwarding();
    case.add(1);
    let swap = case.swap();
    let cx = &mut case.surroundings.context();
    case.coordinator.run(cx, |it, cx| it.proposer.own_record_read(swap, None, cx));
    for from in ["n2", "n3"].map(id) {
        let response = Ok(PeerResponse::Refused(Refusal::TooFarAhead));
        case.coordinator.promise_responded(swap, from, 1, response, cx);
    }
    assert_eq!(case.copy().1, id("n2"));
    case.surroundings.pass(TIMEOUT);
    case.respond("n2", Err(Failure::Unknown));
    let [(_, Reply::WriteFailed { failure, .. })] = &case.surroundings.replies()[..] else {
        panic!("it has not failed");
    };
    assert_eq!(failure.reason, Some(Refusal::TooFarAhead));
}

#[test]
fn operations_that_overloaded_owners_have_delayed_name_the_overload_when_they_time_out() {
    let mut case = Case::forwarding();
    case.add(1);
    case.add(2);
    let swap = case.swap();
    case.call(|it, cx| it.proposer.own_record_read(swap, None, cx));
    let overloaded = PeerResponse::Refused(Refusal::Overloaded);
    let taken = PeerResponse::Taken(past(5).timestamp);
    for (from, response) in [("n3", overloaded), ("n2", taken)] {
        let cx = &mut case.surroundings.context();
        case.coordinator.promise_responded(swap, id(from), 1, Ok(response), cx);
    }
    case.surroundings.pass(TIMEOUT);
    (0..2).for_each(|_| case.respond("n2", Err(Failure::Unknown)));
    let reason = |(request, reply)| match reply {
        Reply::WriteFailed { failure, .. } => (request, failure.reason),
        other => panic!("{other:?}"),
    };
    let reasons: Vec<_> = case.surroundings.replies().into_iter().map(reason).collect();
    assert_eq!(reasons, [1, 2].map(|request| (request, Some(Refusal::Overloaded))));
}

#[test]
fn an_atomic_write_joins_the_queue_while_an_operation_of_its_key_is_forwarded() {
    let mut case = Case::distant();
    case.add(1);
    case.put(2, "meow");
    let requests = case.surroundings.requests();
    assert_matches!(requests[..], [_, (_, PeerRequest::ForwardWithTicket(..))], "{requests:?}");
}

#[test]
fn only_a_promise_of_the_receiver_lowers_the_bound_of_a_forwarded_operation() {
    for (holder, is_lowered) in [("n1", false), ("n2", true), ("n3", false)] {
        let mut case = Case::distant();
        let promise = past(5).timestamp;
        let cx = &mut case.surroundings.context();
        cx.recent_rounds.note_promise(&case.key, promise, Some(id(holder)), cx.now.instant);
        case.add(1);
        assert_eq!(case.copy().2.from == promise, is_lowered, "{holder}");
    }
}

#[test]
fn a_slow_redis_command_is_sent_again_to_a_coordinator_that_responds_to_pings() {
    let mut case = Case::distant();
    case.start(1, Action::Update(redis::update("INCR k")), None, TIMEOUT);
    let (first, ..) = case.copy();
    for _ in 0..45 {
        case.surroundings.pass(10 * MS);
        case.coordinator
            .fire(Timer::Rounds(RoundsTimer::Forwards), &mut case.surroundings.context());
        case.coordinator.forwarder.probe_ended(id("n2"));
    }
    let (second, to, _) = case.copy();
    assert!(second != first && to == id("n2"), "{second} goes to {to}");
}

#[test]
fn an_operation_that_was_taken_back_and_keeps_losing_returns_once_its_coordinator_responds() {
    for responds in [true, false] {
        let mut case = Case::distant();
        case.add_and_take_back();
        for _ in 0..10 {
            case.surroundings.pass(10 * MS);
            case.coordinator
                .fire(Timer::Rounds(RoundsTimer::Forwards), &mut case.surroundings.context());
        }
        if responds {
            case.coordinator.forwarder.probe_ended(id("n2"));
        }
        let swap = case.begin_round();
        let outbid = PeerResponse::Below(past(0).timestamp);
        for phase in 1..=4 {
            assert!(!case.is_idle());
            let waiter = Waiter::Rounds(RoundsCall::Promise { id: swap, phase });
            case.lose_race(waiter, PeerResponse::Promised(None), outbid.clone());
            case.surroundings.pass(20 * MS);
            case.coordinator
                .fire(Timer::Rounds(RoundsTimer::Swap(swap)), &mut case.surroundings.context());
        }
        assert_eq!(case.is_idle().then(|| case.copy().1), responds.then(|| id("n2")));
    }
}
