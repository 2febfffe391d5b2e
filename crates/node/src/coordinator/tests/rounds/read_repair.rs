//! Reads of more than a majority that end in a round.

use quorate_quorum::{GetReceipt, Repair};

use super::*;
use crate::{
    ReadReply,
    context::waiters::{DirectCall, DirectTimer},
};

/// A read of `r` owners, whose round has found the version `past(1)` on n1 and n2.
fn read_in_round(r: usize, repair: Repair) -> Case {
    let mut case = Case::preferred();
    case.surroundings.options().read_repair = repair;
    let quorum = Quorum::new(3, r, 2, true).unwrap();
    let mode = Mode::Atomic;
    let read = KeyRequest { quorum, mode, ..case.request(Action::Read, None, TIMEOUT) };
    let read = read.into_operation(1, case.surroundings.now.instant);
    let from = ["n1", "n2", "n3"].map(id)[..r].to_vec();
    let first = GetReceipt { found: None, r, n: 3, from, repaired: Vec::new(), sloppy: false };
    let first = Earlier::Read(Box::new(Reply::Read(ReadReply::new(first))));
    case.call(|it, cx| it.forwarder.submit(read, first, &mut it.proposer, cx));
    case.promise(counter("1"));
    case
}

/// Whether the receipt is sloppy; `None` if the read has no reply yet.
fn is_sloppy(case: &mut Case) -> Option<bool> {
    let (_, reply) = case.surroundings.replies().pop()?;
    let Reply::Read(read) = reply else { panic!("{reply:?}") };
    assert_eq!(read.receipt.found, counter("1"));
    Some(read.receipt.sloppy)
}

#[test]
fn blocking_repair_waits_until_r_owners_have_the_record() {
    let mut case = read_in_round(3, Repair::Blocking);
    let waiter = Waiter::Direct(DirectCall::WaitForOwners {
        id: case.coordinator.direct.owners_wait_ids()[0],
    });
    for (owner, age_ms) in [("n1", 1), ("n2", 1), ("n3", 2), ("n3", 1)] {
        assert_eq!(is_sloppy(&mut case), None);
        let held = Ok(PeerResponse::Version(Some(past(age_ms))));
        case.coordinator.respond(waiter, id(owner), held, &mut case.surroundings.context());
    }
    assert_eq!(is_sloppy(&mut case), Some(false));
}

#[test]
fn the_receipt_is_sloppy_if_the_repair_does_not_end_in_time() {
    let mut case = read_in_round(3, Repair::Blocking);
    let timer =
        Timer::Direct(DirectTimer::WaitForOwners(case.coordinator.direct.owners_wait_ids()[0]));
    case.surroundings.pass(TIMEOUT);
    case.coordinator.fire(timer, &mut case.surroundings.context());
    assert_eq!(is_sloppy(&mut case), Some(true));
}

#[test]
fn other_reads_end_with_their_round() {
    for (r, repair) in [(2, Repair::Blocking), (3, Repair::Async)] {
        assert_eq!(is_sloppy(&mut read_in_round(r, repair)), Some(false));
    }
}
