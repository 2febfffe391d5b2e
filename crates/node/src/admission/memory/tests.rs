use std::{iter, time::Duration};

use quorate_quorum::Quorum;
use quorate_record::Key;
use quorate_redis::{Command, Database, MultiOperation, Rights};

use super::*;
use crate::{
    ItemAction, TransactionItem,
    context::memory::RecordSizes,
    internal::TransactionBody,
    request::{header::Mode, program::Program},
    testing::{MS, Surroundings, id, key},
};

/// A read of this size uses up its share.
const STORED_BYTES: usize = 128 << 20;

struct Fixture {
    requests: LargeRequests,
    node: Surroundings,
    scale: TimeoutScale,
}

impl Fixture {
    fn new() -> Self {
        let mut node = Surroundings::new(3);
        let index = RecordSizes { of_key: Box::new(|_| STORED_BYTES), largest_bytes: STORED_BYTES };
        node.context().memory.sizes.enable(index, 1 << 30);
        Self { requests: LargeRequests::default(), node, scale: TimeoutScale::FIXED }
    }

    fn push(&mut self, requests: &[u64], action: &Action) {
        let quorum = Quorum::new(3, 2, 2, true).unwrap();
        let cx = &mut self.node.context();
        for request in requests {
            let body = KeyRequest::new(
                key("cat"),
                action.clone(),
                quorum,
                Mode::Plain,
                MS * 800,
                self.scale,
            );
            let need = Need::of(&body, cx).expect("it is large");
            self.requests.push(*request, body, need, cx);
        }
    }

    /// The requests that start, with the time that they have left.
    fn started(&mut self) -> Vec<(u64, Duration)> {
        let ready = iter::from_fn(|| self.requests.poll_ready(&mut self.node.context()));
        ready.map(|(request, body)| (request, body.timeout)).collect()
    }

    fn end_after(&mut self, ms: u32, request: u64) -> Vec<(u64, Duration)> {
        self.node.pass(MS * ms);
        self.requests.replied(request, 0, &mut self.node.context());
        self.started()
    }

    fn fire_after(&mut self, ms: u32, request: u64) -> Vec<(u64, Duration)> {
        self.node.pass(MS * ms);
        self.requests.timer_fired(request, &mut self.node.context());
        self.started()
    }

    fn rejected(&mut self) -> Vec<u64> {
        let replies = self.node.replies();
        assert!(replies.iter().all(|(_, reply)| *reply == Rejection::NoMemory.into()));
        replies.into_iter().map(|(request, _)| request).collect()
    }
}

fn put() -> Action {
    Action::Put(vec![0; 8 << 20].into())
}

#[test]
fn reads_wait_in_order_until_the_driver_has_passed_the_earlier_reply_on() {
    let mut it = Fixture::new();
    it.push(&[1, 2, 3], &Action::Read);
    assert_eq!(it.started(), [(1, MS * 800)]);
    it.requests.replied(1, 2 * STORED_BYTES, &mut it.node.context());
    assert_eq!(it.started(), []);
    it.node.pass(MS * 10);
    change_buffer(Buffer::Replies, 1, BufferChange::Set(0), &mut it.node.context());
    assert_eq!(it.started(), [(2, MS * 790)]);
    it.requests.timer_fired(3, &mut it.node.context());
    assert_eq!((it.rejected(), it.end_after(0, 2)), (vec![3], vec![]));
}

#[test]
fn a_pipeline_does_not_time_out_behind_itself_and_takes_turns_with_others() {
    let mut it = Fixture::new();
    let [a, b, c, d] = [1, 2, 3, 4].map(|it| Sender::ANONYMOUS.on_connection(1).pipelined().id(it));
    it.push(&[a, b, c, d], &Action::Read);
    assert_eq!(it.started(), [(a, MS * 800)]);
    assert_eq!(it.end_after(500, a), [(b, MS * 800)]);
    it.push(&[9], &Action::Read);
    assert_eq!(it.end_after(200, b), [(c, MS * 800)]);
    assert_eq!(it.end_after(200, c), [(9, MS * 400)]);
}

#[test]
fn a_slow_write_does_not_get_the_rest_of_its_pipeline_rejected() {
    let mut it = Fixture::new();
    let [a, b] = [1, 2].map(|it| Sender::ANONYMOUS.on_connection(1).pipelined().id(it));
    it.push(&[a, b], &put());
    it.started();
    it.node.pass(MS * 600);
    it.requests.timer_fired(b, &mut it.node.context());
    assert_eq!(it.end_after(150, a), []);
    assert_eq!((it.fire_after(400, a), it.rejected()), (vec![(b, MS * 800)], vec![]));
}

#[test]
fn the_rest_of_a_pipeline_is_rejected_with_its_first_request() {
    let mut it = Fixture::new();
    let ids = [1, 2, 3].map(|it| Sender::ANONYMOUS.on_connection(1).pipelined().id(it));
    it.push(&ids, &Action::Read);
    it.started();
    it.requests.timer_fired(ids[1], &mut it.node.context());
    assert_eq!(it.rejected(), ids[1..]);
}

#[test]
fn a_pipeline_whose_replies_fill_the_memory_gets_one_value_and_its_other_reads_back() {
    let mut it = Fixture::new();
    let [buffer, a, b] = [0, 1, 2].map(|it| Sender::ANONYMOUS.on_connection(1).pipelined().id(it));
    change_buffer(Buffer::Replies, buffer, BufferChange::Set(1 << 30), &mut it.node.context());
    it.push(&[a, b], &Action::Read);
    assert_eq!(
        (it.started(), it.node.replies()),
        (vec![(a, MS * 800)], vec![(b, Reply::Postponed)])
    );
}

#[test]
fn a_write_that_could_not_finish_in_time_is_rejected_and_a_later_one_starts() {
    let mut it = Fixture::new();
    it.push(&[1, 2, 3], &put());
    assert_eq!(it.started(), [(1, MS * 800)]);
    assert_eq!(it.end_after(180, 1), [(2, MS * 620)]);
    it.push(&[4], &put());
    assert_eq!((it.end_after(180, 2), it.rejected()), (vec![(4, MS * 620)], vec![3]));
}

#[test]
fn a_default_timeout_grows_for_a_large_write_but_its_wait_does_not() {
    let mut it = Fixture { scale: TimeoutScale::DEFAULT, ..Fixture::new() };
    it.push(&[1, 2, 3], &put());
    assert_eq!(it.started(), [(1, MS * 8_000)]);
    assert_eq!(it.end_after(100, 1), [(2, MS * 7_900)]);
    assert_eq!(it.end_after(501, 2), []);
    assert_eq!((it.fire_after(301, 2), it.rejected()), (vec![], vec![3]));
}

#[test]
fn a_default_timeout_covers_the_writes_that_are_in_progress() {
    let mut it = Fixture { scale: TimeoutScale::DEFAULT, ..Fixture::new() };
    it.push(&[1, 2, 3], &Action::Put(vec![0; 256 << 10].into()));
    assert_eq!(it.started(), [(1, MS * 800), (2, MS * 1_600), (3, MS * 2_400)]);
}

#[test]
fn a_slow_write_is_followed_by_a_pause_only_while_others_wait() {
    let mut it = Fixture { scale: TimeoutScale::DEFAULT, ..Fixture::new() };
    it.push(&[1], &put());
    it.started();
    it.end_after(300, 1);
    it.push(&[2, 3], &put());
    assert_eq!(it.started(), [(2, MS * 8_000)]);
    assert_eq!(it.end_after(300, 2), []);
    assert_eq!(it.fire_after(100, 2), [(3, MS * 7_600)]);
}

#[test]
fn a_slow_write_holds_others_back_only_while_all_peers_are_up() {
    let mut it = Fixture { scale: TimeoutScale::DEFAULT, ..Fixture::new() };
    it.push(&[1], &put());
    it.started();
    it.fire_after(800, 1);
    it.node.pass(MS * 700);
    it.push(&[2], &put());
    assert_eq!(it.started(), []);
    it.node.mark_down(id("n2"));
    assert_eq!(it.fire_after(100, 1), [(2, MS * 7_900)]);
}

#[test]
fn more_writes_run_at_once_while_they_are_quick() {
    let mut it = Fixture::new();
    it.push(&[1, 2, 3, 4, 5, 6], &put());
    it.started();
    assert_eq!([1, 2, 3].map(|request| it.end_after(10, request).len()), [1, 1, 2]);
}

#[test]
fn one_token_cannot_fill_the_queue() {
    let mut it = Fixture::new();
    it.push(&Vec::from_iter(0..3_000), &Action::Read);
    assert_eq!(it.rejected().len(), 3_000 - 1 - 2_048 * 7 / 8);
    it.push(&[Sender::with_token(b"other").id(0)], &Action::Read);
    assert_eq!(it.rejected(), []);
}

#[test]
fn short_transactions_that_pad_strings_wait_like_large_writes() {
    let mut it = Fixture::new();
    let empty = RecordSizes { of_key: Box::new(|_| 0), largest_bytes: 0 };
    it.node.context().memory.sizes.enable(empty, 1 << 30);
    // Each transaction takes just over half of the window.
    let commands =
        ["SETRANGE a 600000 x", "SETRANGE a 500000 x", "SETRANGE a 500001 x", "SETBIT b 4800000 1"]
            .map(|line| Command::new(line.split(' ').map(Into::into).collect()).unwrap());
    let scope = (Database::default(), Rights { prefix: "".into(), may_write: true });
    let operation = MultiOperation::new(scope, commands.into(), Vec::new());
    let program = Program::new(TransactionBody::Redis(operation.into()));
    it.push(&[1, 2, 3], &Action::Transaction(Box::new(program)));
    assert_eq!(it.started().len(), 2);
}

#[test]
fn a_write_that_waits_for_the_flush_of_a_large_root_gets_time_instead_of_memory() {
    let mut node = Fixture::new().node;
    let cx = &node.context();
    let need_of = |line: &'static str| {
        let command = Command::new(line.split(' ').map(Into::into).collect()).unwrap();
        let scope = (Database::default(), Rights { prefix: "".into(), may_write: true });
        let body =
            TransactionBody::Redis(MultiOperation::new(scope, vec![command], Vec::new()).into());
        let action = Action::Transaction(Box::new(Program::new(body)));
        let quorum = Quorum::new(3, 2, 2, true).unwrap();
        let body =
            KeyRequest::new(key("a"), action, quorum, Mode::Atomic, MS, TimeoutScale::DEFAULT);
        Need::of(&body, cx).unwrap()
    };
    let writer = need_of("RPOPLPUSH a b");
    assert!(writer.value_bytes.max(writer.write_bytes) <= 16 << 20, "{writer:?}");
    assert_eq!(writer.timeout_scale(), TimeoutScale::MAX);
    assert!(need_of("SUNION a b").value_bytes > 128 << 20, "a reader does get the root");
}

#[test]
fn a_reader_reserves_in_advance_if_its_small_values_add_up() {
    let needed_bytes = |keys: usize, bytes: usize| {
        let mut node = Surroundings::new(3);
        let quorum = Quorum::new(3, 2, 2, true).unwrap();
        let cx = &mut node.context();
        let index = RecordSizes { of_key: Box::new(move |_| bytes), largest_bytes: bytes };
        cx.memory.sizes.enable(index, 128 << 20);
        let get =
            |it: usize| TransactionItem::new(Key::new(it.to_string()).unwrap(), ItemAction::Get);
        let program = Program::new(TransactionBody::Items((0..keys).map(get).collect()));
        let action = Action::Transaction(Box::new(program));
        let body = KeyRequest::new(key("0"), action, quorum, Mode::Atomic, MS, TimeoutScale::FIXED);
        Need::of(&body, cx).map(|it| it.value_bytes)
    };
    assert_eq!(needed_bytes(256, 7_000), Some(2 * 256 * 7_000));
    assert_eq!([needed_bytes(256, 100), needed_bytes(16, 7_000)], [None; 2]);
}

#[test]
fn a_request_that_cannot_fit_alone_is_rejected_at_once_with_that_reason() {
    let mut it = Fixture::new();
    let available_bytes = 40 << 20;
    it.node.context().memory.plan.ledger_bytes = Some(available_bytes);
    it.push(&[1], &put());
    let why = Rejection::ExceedsMemory { needed_bytes: 48 << 20, available_bytes };
    assert_eq!((it.started(), it.node.replies()), (vec![], vec![(1, why.into())]));
}

#[test]
fn a_union_whose_inputs_leave_no_room_for_its_result_reads_nothing() {
    let mut it = Fixture::new();
    let available_bytes = 40 << 20;
    it.node.context().memory.plan.ledger_bytes = Some(available_bytes);
    let command = Command::new(["SUNION", "a", "b"].map(Into::into).into()).unwrap();
    let scope = (Database::default(), Rights { prefix: "".into(), may_write: false });
    let body = TransactionBody::Redis(MultiOperation::new(scope, vec![command], Vec::new()).into());
    it.push(&[1], &Action::Transaction(Box::new(Program::new(body))));
    let needed_bytes = 3 * crate::MAX_TRANSACTION_READ_BYTES;
    let why = Rejection::ExceedsMemory { needed_bytes, available_bytes };
    assert_eq!((it.started(), it.node.replies()), (vec![], vec![(1, why.into())]));
}

#[test]
fn only_a_read_only_transaction_gives_up_its_place_when_its_client_leaves() {
    let mut it = Fixture::new();
    it.push(&[1], &Action::Read);
    it.started();
    for (request, action) in [(2, ItemAction::Get), (3, ItemAction::Delete)] {
        let body = TransactionBody::Items(vec![TransactionItem::new(key("cat"), action)]);
        it.push(&[request], &Action::Transaction(Box::new(Program::new(body))));
        it.requests.cancel(request, &mut it.node.context());
    }
    assert_eq!(it.node.replies(), [(2, Rejection::Cancelled.into())]);
    assert_eq!(it.end_after(0, 1), [(3, MS * 800)]);
}
