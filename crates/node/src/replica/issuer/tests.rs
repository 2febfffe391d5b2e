use std::assert_matches;

use bytes::Bytes;
use quorate_quorum::Quorum;

use super::*;
use crate::{
    Output, PeerMessage, WireFormat,
    testing::{MS, START_MS, Surroundings, id, key, record, version},
};

const VOTING: ReplicaStatus =
    ReplicaStatus { votes: true, write_floor: Timestamp::ZERO, purge_horizon: Timestamp::ZERO };

/// The issuer on one of three owners, whose store holds one key.
struct Case {
    surroundings: Surroundings,
    issuer: Issuer,
    settings: RequestSettings,
    status: ReplicaStatus,
    stored: Option<Record>,
}

impl Case {
    fn new() -> Self {
        let settings = RequestSettings::new(Quorum::new(3, 2, 2, true).unwrap());
        let surroundings = Surroundings::new(3);
        let issuer = Issuer::default();
        Self { surroundings, issuer, settings, status: VOTING, stored: None }
    }

    fn submit(&mut self, context: CausalContext, value: Option<&str>) {
        let origin = Origin::Peer { node: id("n2"), via: 1, id: 2, format: WireFormat::Tagged };
        let value = value.map(|value| value.to_owned().into());
        let write = SiblingWrite::new(key("cart"), context, value, MS * 100);
        self.issuer.serve(origin, write, &mut self.surroundings.context());
    }

    fn add(&mut self, value: &str) {
        self.submit(CausalContext::default(), Some(value));
    }

    /// Executes store operations until the issuer is idle. Returns the responses, and the number of writes.
    fn run(&mut self, outcome: &PutOutcome) -> (Vec<PeerResponse>, usize) {
        let mut responses = Vec::new();
        let mut writes = 0;
        loop {
            self.issuer.run(|_, _| self.status, &mut self.surroundings.context());
            let outputs = self.surroundings.actions();
            if outputs.is_empty() {
                assert!(self.issuer.keys.is_empty() && self.issuer.open == 0);
                return (responses, writes);
            }
            let cx = &mut self.surroundings.context();
            for output in outputs {
                match output {
                    Output::Store { op: StoreOp::Get { key, .. }, .. } => {
                        let held = PeerResponse::Found(self.stored.clone());
                        self.issuer.key_read(key, held, self.status, &self.settings, cx);
                    }
                    Output::Store { op: StoreOp::Write { key, record, .. }, .. } => {
                        writes += 1;
                        self.stored = Some(record);
                        self.issuer.key_stored(key, outcome, cx);
                    }
                    Output::Respond { envelope, .. } => {
                        let PeerMessage::Response { body, .. } = envelope.message else { continue };
                        responses.push(body);
                    }
                    other => panic!("{other:?}"),
                }
            }
        }
    }

    fn responses(&mut self) -> Vec<PeerResponse> {
        self.run(&PutOutcome::Stored).0
    }

    fn set(&self) -> SiblingSet {
        self.stored.as_ref().map(SiblingSet::from).unwrap_or_default()
    }
}

fn values(response: &PeerResponse) -> Vec<Bytes> {
    let PeerResponse::Issued(record) = response else { panic!("{response:?}") };
    SiblingSet::from(record).siblings().map(|sibling| sibling.value).collect()
}

#[test]
fn waiting_writes_share_one_store_write_and_each_gets_its_own_dot() {
    let mut case = Case::new();
    case.stored = Some(record(5));
    case.add("a");
    case.submit(case.set().context(&key("cart")), Some("b"));
    let (responses, writes) = case.run(&PutOutcome::Stored);
    assert_eq!(writes, 1);
    assert_eq!(responses.iter().map(values).collect::<Vec<_>>(), [["a", "value"], ["b", "a"]]);
    assert_eq!(case.issuer.counts().writes, BTreeMap::from([(2, 2)]));
}

#[test]
fn a_full_key_rejects_new_values_until_a_client_resolves_it() {
    let mut case = Case::new();
    (0..=MAX_SIBLINGS).for_each(|_| case.add("x"));
    let limit_bytes = case.settings.max_value_bytes / 3;
    let overflow = SiblingOverflow::new(MAX_SIBLINGS + 1, MAX_SIBLINGS + 1, limit_bytes);
    assert!(case.responses().contains(&PeerResponse::TooManySiblings(overflow)));
    assert_eq!((case.set().len(), case.issuer.counts().rejected), (MAX_SIBLINGS, 1));
    case.submit(case.set().context(&key("cart")), Some("all"));
    assert_eq!(values(&case.responses()[0]), ["all"]);
}

#[test]
fn the_values_may_have_a_third_of_the_size_limit_and_a_delete_is_always_accepted() {
    let mut case = Case::new();
    case.settings.max_value_bytes = 12;
    case.add("abcd");
    case.add("e");
    assert_eq!(case.responses()[0], PeerResponse::TooManySiblings(SiblingOverflow::new(2, 5, 4)));
    case.settings.max_value_bytes = 3;
    case.submit(CausalContext::default(), None);
    assert_eq!(values(&case.responses()[0]), ["abcd"]);
}

#[test]
fn a_restore_may_leave_as_much_as_a_merge_and_a_client_can_resolve_that() {
    let mut case = Case::new();
    let count = 3 * MAX_SIBLINGS;
    case.settings.max_value_bytes = count;
    let context = CausalContext::default().for_restore(&key("cart")).to_string();
    for _ in 0..count {
        case.submit(context.parse().unwrap(), Some("x"));
        case.responses();
    }
    case.submit(context.parse().unwrap(), Some("x"));
    case.submit(CausalContext::default().for_restore(&key("other")), Some(""));
    case.add("");
    case.responses();
    assert_eq!((case.set().len(), case.issuer.counts().rejected), (count, 3));
    case.submit(case.set().context(&key("cart")), Some("all"));
    assert_eq!(values(&case.responses()[0]), ["all"]);
}

#[test]
fn a_write_is_rejected_if_this_node_may_lack_its_own_dots_or_cannot_store_it() {
    let refused = |why| vec![PeerResponse::Refused(why)];
    let mut case = Case::new();
    case.status.votes = false;
    case.add("a");
    assert_eq!(case.run(&PutOutcome::Stored), (refused(Refusal::Overloaded), 0));
    case.status.votes = true;
    case.add("a");
    assert_eq!(case.run(&PutOutcome::Refused(Refusal::DiskFull)), (refused(Refusal::DiskFull), 1));
}

#[test]
fn writes_beyond_the_queue_limit_or_their_timeout_are_rejected() {
    let mut case = Case::new();
    case.surroundings.limits().sibling_writes = 1;
    case.add("a");
    case.add("b");
    case.surroundings.pass(MS * 100);
    let refused = [Refusal::Overloaded, Refusal::TooLate].map(PeerResponse::Refused);
    assert_eq!(case.run(&PutOutcome::Stored), (refused.to_vec(), 0));
}

#[test]
fn a_context_from_the_far_future_is_rejected() {
    let mut case = Case::new();
    case.submit(SiblingSet::from(&record(3_600_000)).context(&key("cart")), Some("a"));
    assert_eq!(case.responses(), [PeerResponse::Refused(Refusal::TooFarAhead)]);
}

#[test]
fn a_dot_is_above_the_write_floor_and_its_set_covers_what_was_purged() {
    let mut case = Case::new();
    case.status.write_floor = Timestamp::from_wall_ms(START_MS + 9);
    case.status.purge_horizon = Timestamp::from_wall_ms(START_MS + 7);
    case.add("a");
    case.responses();
    assert!(case.set().version().timestamp > case.status.write_floor);
    let stored = case.stored.unwrap();
    assert!(stored.includes(&record(6)) && !stored.includes(&record(8)));
}

#[test]
fn a_restarted_issuer_does_not_cover_a_dot_that_its_store_has_lost() {
    let mut case = Case::new();
    case.add("a");
    case.responses();
    let lost = case.stored.take().unwrap();
    case.issuer = Issuer::default();
    case.add("b");
    case.responses();
    assert_eq!(SiblingSet::from(&lost).merge(case.set()).len(), 2);
}

#[test]
fn a_set_with_many_writers_asks_for_a_purge_round_and_forgets_them_after_it() {
    let mut case = Case::new();
    for _ in 0..=3 * USUAL_WRITERS {
        assert!(!case.issuer.take_wants_purge_round());
        case.issuer.change_writer();
        case.submit(CausalContext::default(), None);
        case.responses();
    }
    assert!(case.issuer.take_wants_purge_round());
    case.status.purge_horizon = case.set().version().timestamp.next();
    case.add("a");
    case.responses();
    assert_eq!((case.set().writers(), case.issuer.take_wants_purge_round()), (1, false));
}

#[test]
fn large_sets_are_copied_for_one_write_at_a_time() {
    let mut case = Case::new();
    case.stored = Some(Record::live(version(1), vec![0; MAX_BATCH_BYTES]));
    (0..3).for_each(|_| case.submit(CausalContext::default(), None));
    assert_eq!(case.run(&PutOutcome::Stored).1, 3);
}

#[test]
fn an_expired_value_is_dropped_and_does_not_count_toward_the_limits() {
    let mut case = Case::new();
    ["n2", "n3"].iter().for_each(|peer| case.surroundings.hear_wall_clock(peer));
    case.settings.max_value_bytes = 3;
    case.stored = Some(Record { expires_ms: Some(START_MS - 1), ..record(1) });
    case.add("a");
    assert_eq!(values(&case.responses()[0]), ["a"]);
}

#[test]
fn a_key_is_read_again_if_the_purge_horizon_rose_during_the_read() {
    let mut case = Case::new();
    case.add("milk");
    case.issuer.run(|_, _| VOTING, &mut case.surroundings.context());
    assert_matches!(case.surroundings.store_requests()[..], [StoreOp::Get { .. }]);
    case.status.purge_horizon = Timestamp::from_wall_ms(START_MS - 1);
    let outdated = PeerResponse::Found(None);
    let cx = &mut case.surroundings.context();
    case.issuer.key_read(key("cart"), outdated, case.status, &case.settings, cx);
    assert_eq!(case.surroundings.store_requests(), []);
    assert_eq!(case.run(&PutOutcome::Stored).1, 1);
}
