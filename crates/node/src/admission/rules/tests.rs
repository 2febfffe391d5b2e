use super::*;
use crate::testing::{MS, START_MS, key, version};

/// A cluster with N = 3, R = 1, W = 3 and sloppy quorums.
fn rules() -> RequestRules {
    RequestRules::new(RequestSettings::new(Quorum::new(3, 1, 3, true).unwrap()))
}

fn options(consistency: Consistency) -> RequestOptions {
    RequestOptions { consistency: Some(consistency), ..RequestOptions::default() }
}

fn put(change: impl FnOnce(&mut WriteCommand)) -> WriteCommand {
    let mut write = WriteCommand::new(key("cat"), Some("meow".into()));
    change(&mut write);
    write
}

/// The option because of which a write is rejected.
fn invalid(change: impl FnOnce(&mut WriteCommand)) -> Option<&'static str> {
    match rules().write(put(change), || START_MS) {
        Ok(_) => None,
        Err(Rejection::Invalid { option, .. }) => Some(option),
        Err(other) => panic!("{other:?}"),
    }
}

#[test]
fn a_consistency_level_sets_the_sizes_that_are_not_given() {
    let all_write = RequestOptions { w: Some(Replicas::All), ..options(Consistency::Quorum) };
    let majority_read = RequestOptions { r: Some(Replicas::Majority), ..RequestOptions::default() };
    for (options, (r, w, sloppy)) in [
        (RequestOptions::default(), (1, 3, true)),
        (majority_read, (2, 3, true)),
        (options(Consistency::Eventual), (1, 1, true)),
        (options(Consistency::Quorum), (2, 2, false)),
        (options(Consistency::Atomic), (2, 2, false)),
        (all_write, (2, 3, false)),
    ] {
        let expected = Quorum::new(3, r, w, sloppy).unwrap();
        assert_eq!(rules().quorum(&options, false), Ok(expected), "{options:?}");
    }
}

#[test]
fn options_that_weaken_their_consistency_level_are_rejected() {
    let quorum = options(Consistency::Quorum);
    let atomic = options(Consistency::Atomic);
    let one = Some(Replicas::Count(1));
    let all = Some(Replicas::All);
    for (options, expected) in [
        (RequestOptions { r: one, ..quorum }, Some("consistency")),
        (RequestOptions { r: one, w: all, ..quorum }, None),
        (RequestOptions { r: one, w: all, ..atomic }, Some("consistency")),
        (RequestOptions { sloppy: Some(true), ..atomic }, Some("sloppy")),
        (RequestOptions { w: Some(Replicas::Count(4)), ..quorum }, Some("w")),
        (RequestOptions { r: Some(Replicas::Count(0)), ..quorum }, Some("r")),
        (
            RequestOptions { timeout: Some(RequestRules::MAX_DURATION + MS), ..quorum },
            Some("timeout_ms"),
        ),
    ] {
        assert_eq!(invalid(|write| write.options = options), expected, "{options:?}");
    }
}

#[test]
fn a_conditional_write_is_atomic_and_accepts_no_other_quorum() {
    let create = |change: fn(&mut WriteCommand)| {
        move |write: &mut WriteCommand| {
            write.condition = Some(Condition::Absent);
            change(write);
        }
    };
    let request = rules().write(put(create(|_| ())), || START_MS).unwrap();
    assert_eq!(
        (request.mode, request.quorum),
        (Mode::Atomic, Quorum::new(3, 2, 2, false).unwrap())
    );

    assert_eq!(
        invalid(create(|it| it.options = options(Consistency::Quorum))),
        Some("consistency")
    );
    assert_eq!(invalid(create(|it| it.options.w = Some(Replicas::All))), Some("w"));
    assert_eq!(invalid(create(|it| it.wait_for_owners = true)), Some("wait"));
    let versions = Condition::AnyOf(vec![version(1); MAX_VERSIONS + 1]);
    assert_eq!(invalid(|it| it.condition = Some(versions)), Some("if-match"));
}

#[test]
fn an_expiry_is_in_milliseconds_and_at_most_ten_years_ahead() {
    for (expiry, expected) in [
        (Expiry::AfterMs(0), Some("ttl_ms")),
        (Expiry::AfterMs(MAX_TTL_MS), None),
        (Expiry::AfterMs(MAX_TTL_MS + 1), Some("ttl_ms")),
        (Expiry::AtMs(START_MS / 1_000), Some("expires_ms")),
        (Expiry::AtMs(START_MS - 1), None),
        (Expiry::AtMs(START_MS + MAX_TTL_MS), None),
        (Expiry::AtMs(START_MS + MAX_TTL_MS + 1), Some("expires_ms")),
    ] {
        assert_eq!(invalid(|write| write.expiry = Some(expiry)), expected, "{expiry:?}");
    }
    let delete = |it: &mut WriteCommand| (it.value, it.expiry) = (None, Some(Expiry::AfterMs(1)));
    assert_eq!(invalid(delete), Some("ttl_ms"));
}

#[test]
fn time_spent_in_the_front_end_counts_against_the_timeout() {
    let left =
        |elapsed| rules().time_left(&RequestOptions { elapsed, ..RequestOptions::default() });
    assert_eq!(left(MS * 300), Ok(MS * 500));
    assert_eq!(left(MS * 800), Err(Refusal::Overloaded.into()));
}

#[test]
fn requests_with_a_majority_are_atomic_unless_they_are_plain() {
    let with = |consistency, count| RequestOptions {
        consistency,
        r: Some(Replicas::Count(count)),
        ..RequestOptions::default()
    };
    let settings = *rules().settings();
    let plain = RequestSettings { is_plain_by_default: true, ..settings };
    for (options, expected) in [
        (with(None, 1), [false, false]),
        (with(None, 2), [true, false]),
        (with(Some(Consistency::Plain), 3), [false, false]),
        (with(Some(Consistency::Eventual), 2), [false, false]),
        (RequestOptions { sloppy: Some(true), ..with(None, 2) }, [false, false]),
        (RequestOptions { sloppy: Some(false), ..with(None, 2) }, [true, false]),
        (with(Some(Consistency::Quorum), 2), [true, true]),
        (with(Some(Consistency::Atomic), 2), [true, true]),
    ] {
        let is_atomic = [settings, plain].map(|it| RequestRules::new(it).is_read_atomic(&options));
        assert_eq!(is_atomic, expected, "{options:?}");
    }
}

fn atomic_rules() -> RequestRules {
    RequestRules::new(RequestSettings { is_atomic_by_default: true, ..*rules().settings() })
}

#[test]
fn an_atomic_default_applies_unless_a_request_names_a_weaker_mode() {
    let rules = atomic_rules();
    for (options, mode, (r, w, sloppy)) in [
        (RequestOptions::default(), Mode::Atomic, (2, 3, false)),
        (RequestOptions { sloppy: Some(false), ..Default::default() }, Mode::Atomic, (2, 3, false)),
        (options(Consistency::Quorum), Mode::Atomic, (2, 2, false)),
        (options(Consistency::Plain), Mode::Plain, (1, 3, true)),
        (options(Consistency::Eventual), Mode::Plain, (1, 1, true)),
    ] {
        let read = rules.read(ReadCommand { options, ..ReadCommand::new(key("cat")) });
        let write = rules.write(put(|it| it.options = options), || START_MS);
        for request in [read.unwrap(), write.unwrap()] {
            let expected = (mode, Quorum::new(3, r, w, sloppy).unwrap());
            assert_eq!((request.mode, request.quorum), expected, "{options:?}");
        }
    }
}

#[test]
fn an_atomic_default_covers_lists_and_reads_of_siblings() {
    let rules = atomic_rules();
    assert_eq!(rules.list(ListCommand::new("".into())).unwrap().replicas, 2);
    let modes = [RequestOptions::default(), options(Consistency::Quorum)].map(|options| {
        rules
            .read(ReadCommand { siblings: true, options, ..ReadCommand::new(key("cat")) })
            .unwrap()
            .mode
    });
    assert_eq!(modes, [Mode::Atomic, Mode::Plain]);
}

#[test]
fn only_the_default_timeout_of_a_script_grows_with_the_time_limit() {
    let settings = RequestSettings { script_time_limit: MS * 1_000, ..*rules().settings() };
    let rules = RequestRules::new(settings);
    for (line, timeout, expected_ms) in
        [("EVAL x 1 k", None, 2_800), ("EVAL x 1 k", Some(MS * 50), 50), ("INCR k", None, 800)]
    {
        let command = quorate_redis::Command::new(line.split(' ').map(Into::into).collect());
        let operation = quorate_redis::Operation::new("k".into(), vec![command.unwrap()]).unwrap();
        let mut update = UpdateCommand::expire(key("k"), None);
        update.update = Update::Redis(operation.into());
        update.options.timeout = timeout;
        assert_eq!(rules.update(update, || START_MS).unwrap().timeout, MS * expected_ms, "{line}");
    }
}
