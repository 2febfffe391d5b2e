//! Rounds with the operations of Redis clients.

use std::assert_matches;

use quorate_quorum::GetError;
use quorate_redis::{Command, Completion, Reply as RedisReply};

use super::*;
use crate::{
    Rejection,
    context::{memory::Share, pages::PageFault, waiters::RoundsTimer},
};

/// An operation on the key `k`. Its commands are separated by semicolons.
pub(super) fn update(lines: &str) -> Update {
    let command =
        |line: &str| Command::new(line.split(' ').map(|word| word.to_owned().into()).collect());
    let commands = lines.split("; ").map(|line| command(line).unwrap()).collect();
    Update::Redis(quorate_redis::Operation::new("k".into(), commands).unwrap().into())
}

impl Case {
    fn run(&mut self, request: u64, lines: &str) {
        self.start(request, Action::Update(update(lines)), None, TIMEOUT);
    }

    fn completions(&mut self) -> Vec<Completion> {
        let completion = |(_, reply)| match reply {
            Reply::Redis(reply) => reply.completion,
            other => panic!("{other:?}"),
        };
        self.surroundings.replies().into_iter().map(completion).collect()
    }
}

fn integers(numbers: &[i64]) -> Completion {
    Completion::Applied(numbers.iter().copied().map(RedisReply::Integer).collect())
}

fn siblings() -> Option<Record> {
    let mut set = SiblingSet::default();
    for ms in [2, 1] {
        set.write(&CausalContext::default(), Record::live(past(ms), "7"));
    }
    Some(set.to_record())
}

#[test]
fn siblings_can_be_deleted_but_not_edited() {
    for (lines, replies) in [("DEL k", &[1][..]), ("EXISTS k; UNLINK k; INCR k", &[1, 1, 1])] {
        let mut case = Case::preferred();
        case.run(1, lines);
        case.promise(siblings());
        case.store();
        assert_eq!(case.completions(), [integers(replies)]);
    }
    for lines in ["GETDEL k", "INCR k; DEL k", "SET k 1; INCR k"] {
        let mut case = Case::preferred();
        case.run(1, lines);
        case.promise(siblings());
        assert_matches!(case.completions()[..], [Completion::Aborted(_)], "{lines}");
    }
}

#[test]
fn commands_that_leave_a_missing_key_alone_cause_no_promise_and_no_tombstone() {
    let mut case = Case::preferred();
    for (request, lines) in (1..).zip(["DEL k", "UNLINK k; SREM k m", "EXPIRE k 5", "SET k v XX"]) {
        case.run(request, lines);
    }
    let null = Completion::Applied(vec![RedisReply::Null]);
    for expected in [vec![integers(&[0])], vec![integers(&[0, 0]), integers(&[0]), null]] {
        let swap = case.begin_round();
        assert_eq!(case.coordinator.proposer.condition(swap), Some(&Condition::Present));
        for (from, held) in [("n1", None), ("n2", Some(Record::buried(past(9).timestamp)))] {
            assert_eq!(case.completions(), []);
            let response = Ok(PeerResponse::ConditionFailed(held));
            let cx = &mut case.surroundings.context();
            case.coordinator.promise_responded(swap, id(from), 1, response, cx);
        }
        assert_eq!(case.completions(), expected);
    }
    assert!(case.is_idle());
}

#[test]
fn a_round_has_no_condition_if_a_member_may_create_the_key() {
    for lines in ["INCR k", "DEL k; SET k v NX", "EVAL script 1 k"] {
        let mut case = Case::preferred();
        for (request, lines) in (1..).zip(["INCR k", "DEL k", lines]) {
            case.run(request, lines);
        }
        case.promise(None);
        case.store();
        assert_eq!(case.coordinator.proposer.condition(case.swap()), None, "{lines}");
    }
}

#[test]
fn large_replies_are_spread_over_rounds_and_a_congested_connection_rejects_the_rest() {
    let mut case = Case::preferred();
    let found = || Some(Record::live(past(1), vec![0; 8 << 20]));
    for _ in 0..7 {
        case.serve(KeyAction::Update(update("GETEX k")), START_MS + 700);
    }
    for count in [1, 4] {
        case.promise(found());
        assert_eq!(case.surroundings.responses().len(), count);
    }
    for (via, count) in [(2, 0), (1, 2)] {
        case.call(|it, cx| it.proposer.reject_forwarded(via, cx));
        assert_eq!(case.surroundings.responses(), vec![PeerResponse::Declined; count]);
    }
    case.promise(found());
    assert!(case.is_idle());
}

#[test]
fn a_congested_connection_does_not_reject_an_operation_that_was_applied() {
    let mut case = Case::preferred();
    for _ in 0..2 {
        case.serve(KeyAction::Update(update("INCR k")), START_MS + 700);
    }
    case.promise(None);
    case.call(|it, cx| it.proposer.reject_forwarded(1, cx));
    assert_eq!(case.surroundings.responses(), [PeerResponse::Declined]);
    case.store();
    assert_matches!(case.surroundings.responses()[..], [PeerResponse::Forwarded(_)]);
    assert!(case.is_idle());
}

/// Whether a forwarded script with this result goes back to its sender.
fn is_declined(completion: Completion, written: Option<Version>) -> bool {
    let mut case = Case::preferred();
    let origin = Origin::Peer { node: id("n2"), via: 1, id: 1, format: WireFormat::Tagged };
    let sender = Sender::Peer(origin);
    let began = case.surroundings.now.instant;
    let operation = KeyOperation::new(KeyAction::Update(update("EVAL script 1 k")));
    let pending = PendingOperation {
        scale: TimeoutScale::FIXED,
        sender,
        key: case.key.clone(),
        operation,
        began,
        deadline: began,
        retry: Default::default(),
    };
    let result = OperationResult::Redis { completion, written };
    let outcome = OperationOutcome::Decided { result, acks: Vec::new(), needed: 2, n: 3 };
    case.call(|it, cx| it.forwarder.finish(pending, Ok(outcome), &mut it.proposer, cx));
    case.surroundings.responses() == [PeerResponse::Declined]
}

#[test]
fn a_forwarded_script_that_stops_at_an_unknown_command_is_declined_unless_it_has_written() {
    let error = RedisReply::error("ERR", "Unknown Redis command called from script script: 1f")
        .with_kind(quorate_redis::ErrorKind::UnknownCommand);
    for written in [None, Some(past(1))] {
        let completion = Completion::Applied(vec![error.clone()]);
        assert_eq!(is_declined(completion, written), written.is_none());
    }
}

#[test]
fn a_forwarded_operation_is_declined_if_a_page_is_unreachable_but_not_if_it_is_lost() {
    let unreachable = PageFault::Unavailable(GetError::TooFewReplicas { needed: 2, answered: 0 });
    assert!(is_declined(unreachable.completion(None), None));
    assert!(!is_declined(PageFault::Lost.completion(None), None));
}

#[test]
fn an_update_that_finds_a_large_value_gets_more_time() {
    let mut case = Case::preferred();
    case.run(1, "PEXPIRE k 5000");
    case.promise(Some(Record::live(past(1), vec![0; 1 << 20])));
    let pending = case.coordinator.proposer.operations().next().unwrap();
    assert_eq!(pending.deadline - pending.began, 4 * TIMEOUT);
    case.surroundings.pass(2 * TIMEOUT);
    case.coordinator
        .fire(Timer::Rounds(RoundsTimer::Swap(case.swap())), &mut case.surroundings.context());
    case.store();
    assert_eq!(case.completions(), [integers(&[1])]);
}

#[test]
fn an_update_whose_round_gets_no_memory_is_rejected_with_that_cause() {
    let mut case = Case::preferred();
    case.surroundings.context().memory.set((Share::Rounds, u64::MAX), 1 << 30);
    case.run(1, "PEXPIRE k 5000");
    case.promise(Some(Record::live(past(1), vec![0; 8 << 20])));
    case.surroundings.pass(TIMEOUT);
    case.coordinator
        .fire(Timer::Rounds(RoundsTimer::Swap(case.swap())), &mut case.surroundings.context());
    assert_eq!(case.surroundings.replies(), [(1, Rejection::NoMemory.into())]);
}
