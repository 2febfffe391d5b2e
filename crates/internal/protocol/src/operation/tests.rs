use super::*;
use crate::testing::version;

fn update(update: Update, expires_ms: Option<u64>) -> KeyOperation {
    KeyOperation { expires_ms, ..KeyOperation::new(KeyAction::Update(update)) }
}

fn written(expires_ms: Option<u64>, value: Option<&'static str>) -> OperationResult {
    OperationResult::Written { version: version(9), expires_ms, value: value.map(Bytes::from) }
}

#[test]
fn an_add_sets_the_expiry_only_when_it_creates_the_key() {
    for mut record in [None, Some(Record::tombstone(version(1)))] {
        let created = update(Update::Add(-5), Some(100)).apply(&mut record, version(9));
        assert_eq!(created, written(Some(100), Some("-5")));
        let added = update(Update::Add(7), Some(200)).apply(&mut record, version(9));
        assert_eq!(added, written(Some(100), Some("2")));
    }
    let mut lasting = Some(Record::live(version(1), "0"));
    let added = update(Update::Add(0), Some(100)).apply(&mut lasting, version(9));
    assert_eq!(added, written(None, Some("0")));
}

#[test]
fn an_add_that_does_not_apply_changes_nothing() {
    let others = ["", "-", "-0", "007", "+1", " 1", "1\n", "1.0", "1e3", "9223372036854775808"];
    let others = others.map(|value| (value, 0, UpdateError::NotAnInteger));
    let limits = [("9223372036854775807", 1), ("-9223372036854775808", -1)];
    let limits = limits.map(|(value, by)| (value, by, UpdateError::Overflow));
    for (value, by, error) in others.into_iter().chain(limits) {
        let before = Some(Record::live(version(1), value));
        let mut record = before.clone();
        let result = update(Update::Add(by), None).apply(&mut record, version(9));
        assert_eq!((result, record), (OperationResult::NotUpdated(error), before), "{value:?}");
    }
}

#[test]
fn an_update_keeps_the_media_type_and_replaces_the_client_visible_version() {
    let media_type = MediaType::new("text/plain");
    let mut attributes = Attributes::default();
    attributes.name = Some(version(1));
    attributes.media_type = media_type.clone();
    let stored = Record { expires_ms: Some(100), ..Record::live(version(2), "4") };
    let stored = stored.with_attributes(&attributes);
    for (change, expires_ms, value) in
        [(Update::Expire, None, "4"), (Update::Add(1), Some(100), "5")]
    {
        let mut record = Some(stored.clone());
        update(change, None).apply(&mut record, version(9));
        let expected = Record { expires_ms, ..Record::live(version(9), value) };
        assert_eq!(record.unwrap().into_written(), (expected, media_type.clone()));
    }
}

#[test]
fn a_lease_is_renewed_only_by_its_holder() {
    let renew = |holder| KeyOperation {
        condition: Some(Condition::AnyOf(vec![version(holder)])),
        ..update(Update::Expire, Some(200))
    };
    let failed = |current| OperationResult::ConditionFailed { current };
    let mut record = Some(Record::live(version(1), "mine"));
    assert_eq!(renew(2).apply(&mut record, version(9)), failed(Some(version(1))));
    assert_eq!(renew(1).apply(&mut record, version(9)), written(Some(200), None));
    assert_eq!(renew(1).apply(&mut None, version(9)), failed(None));
    let not_found = OperationResult::NotUpdated(UpdateError::NotFound);
    assert_eq!(update(Update::Expire, Some(200)).apply(&mut None, version(9)), not_found);
}

#[test]
fn a_bounded_add_may_reach_its_bounds_and_changes_nothing_beyond_them() {
    use OperationResult::NotUpdated;

    for (value, by, expected) in [
        (Some("5"), -5, written(None, Some("0"))),
        (Some("5"), -6, NotUpdated(UpdateError::BelowMinimum)),
        (Some("5"), 4, written(None, Some("9"))),
        (Some("5"), 5, NotUpdated(UpdateError::AboveMaximum)),
        (None, -1, NotUpdated(UpdateError::BelowMinimum)),
        (None, 1, written(None, Some("1"))),
    ] {
        let before = value.map(|it| Record::live(version(1), it));
        let mut record = before.clone();
        let add = BoundedAdd::new(by, Some(0), Some(9));
        assert_eq!(update(add.into(), None).apply(&mut record, version(9)), expected);
        assert_eq!(record == before, matches!(expected, NotUpdated(_)));
    }
}
