use std::fmt::Debug;

use bytes::Bytes;
use quorate_protocol::{Condition, UpdateError};
use quorate_record::{Key, MediaType, NodeId, Timestamp, Version, Writer, internal::JournalId};
use quorate_redis::{Completion, Watch};

use super::*;

fn key() -> Key {
    Key::new("k").unwrap()
}

fn version() -> Version {
    let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 1 };
    Version { timestamp: Timestamp::from_bits(9), writer }
}

/// Checks that a value is read back, and that no truncated copy is.
fn check<T: Debug + PartialEq>(
    value: T,
    put: fn(&T, &mut Vec<u8>),
    read: fn(&mut Cursor<'_>) -> Option<T>,
) {
    let mut out = Vec::new();
    put(&value, &mut out);
    let bytes = Bytes::from(out);
    assert!((0..bytes.len()).all(|len| read(&mut Cursor::new(&bytes.slice(..len))).is_none()));
    assert_eq!(read(&mut Cursor::new(&bytes)), Some(value));
}

#[test]
fn transactions_are_read_back() {
    let put = ItemAction::Put { value: "v".into(), media_type: MediaType::new("text/plain") };
    let actions = [
        put,
        ItemAction::Expire,
        ItemAction::Get,
        ItemAction::Check,
        ItemAction::Delete,
        ItemAction::Add(-1),
        quorate_protocol::BoundedAdd::new(-2, Some(-3), Some(4)).into(),
        ItemAction::Mark { digest: u64::MAX - 1 },
    ];
    let mut items = actions.map(|action| TransactionItem::new(key(), action));
    items[0].expiry = Some(Expiry::AfterMs(5));
    items[1].expiry = Some(Expiry::AtMs(7));
    items[0].condition = Some(Condition::Absent);
    let scope = (Database::all().nth(3).unwrap(), Rights { prefix: "k".into(), may_write: false });
    let script = Command::new(["EVAL", "return", "1", "k"].map(Bytes::from).into()).unwrap();
    let watches = vec![(key(), Watch::Value(version()))];
    let operation = MultiOperation::from_peer(
        scope,
        vec![script],
        watches,
        Some(4),
        (quorate_redis::Grouping::Batch, vec![1]),
    )
    .unwrap();
    for body in [Body::Items(items.into()), Body::Redis(operation.into())] {
        let delegation = Delegation {
            id: 1,
            token: 2,
            timeout: Duration::from_secs(3),
            age: Timestamp::from_bits(4),
            body,
        };
        check(delegation, put_delegation, read_delegation);
    }
}

#[test]
fn results_are_read_back() {
    let version = version();
    let expires_ms = Some(7);
    let journal = JournalId { node: version.writer.node, number: 1 };
    let holder = LockHolder { age: version.timestamp, journal, attempt: 2 };
    let committed = TransactionResult::Committed(vec![
        ItemResult::NotFound,
        ItemResult::Checked,
        ItemResult::Found { version, expires_ms, value: "v".into(), media_type: None },
        ItemResult::Written { version, expires_ms, value: Some("1".into()) },
    ]);
    check(
        CommitProposal { id: 1, holder, keys: vec![key()], result: committed },
        put_proposal,
        read_proposal,
    );
    let errors = [
        ItemError::ConditionFailed { current: Some(version) },
        ItemError::NotUpdated(UpdateError::Overflow),
        ItemError::Siblings,
        ItemError::TooLarge { limit_bytes: 5 },
    ];
    let failures =
        errors.into_iter().map(|error| TransactionResult::ItemFailed { index: 1, error });
    let redis = TransactionResult::Redis { completion: Completion::WatchFailed, written: None };
    let unchanged = failures.chain([redis]).map(DelegationOutcome::Unchanged);
    for outcome in
        unchanged.chain([DelegationOutcome::Committed(holder), DelegationOutcome::Aborted(holder)])
    {
        check(DelegationEnd { outcome, shared: vec![8] }, put_end, read_end);
    }
}
