//! Shows for each exception what it does not excuse.

use quorate_node::Refusal::{ClockAhead, NoHintRoom, Overloaded, TooFarAhead};

use super::{Cause::*, *};

type Circumstance = fn(&mut FailedRequest);

fn exception<'a>(
    cause: Cause,
    circumstances: impl IntoIterator<Item = &'a Circumstance>,
) -> Option<Exception> {
    let mut request = FailedRequest {
        cause,
        has_timed_out: false,
        has_context: false,
        is_atomic: false,
        races: Races::default(),
        faults: Faults::default(),
        clocks: Clocks::default(),
        limits: ReachedLimits::default(),
    };
    circumstances.into_iter().for_each(|set| set(&mut request));
    request.exception()
}

/// Checks that an exception excuses its `own` cause only in all these circumstances, and never the `other` one.
fn check(expected: Exception, own: &Cause, other: Cause, circumstances: &[Circumstance]) {
    assert_eq!(exception(own.clone(), circumstances), Some(expected));
    assert_eq!(exception(other, circumstances), None, "{expected:?}");
    assert_eq!(exception(Impossible, circumstances), None, "{expected:?}");
    for missing in 0..circumstances.len() {
        let others = circumstances[..missing].iter().chain(&circumstances[missing + 1..]);
        assert_eq!(exception(own.clone(), others), None, "{expected:?} without number {missing}");
    }
}

macro_rules! check_all {
    ($($exception:ident: $own:expr, not $other:expr, if $($($field:ident).+),+;)+) => {
        $(check(Exception::$exception, &$own, $other, &[$(|it| it.$($field).+ = true),+]);)+
    };
}

#[test]
fn each_exception_needs_its_own_cause_and_all_its_circumstances() {
    check_all! {
        VersionAhead: Refused(TooFarAhead), not Unnamed, if clocks.are_versions_ahead;
        UnknownTime: Refused(ClockAhead), not Refused(TooFarAhead), if clocks.needs_unix_time, clocks.is_time_disputed;
        NoPeerClock: Refused(ClockAhead), not Unnamed, if clocks.needs_unix_time, clocks.awaits_clock;
        WriteFloor: Contended, not Unnamed, if limits.is_below_floor;
        SlowScript: Unnamed, not Impossible, if has_timed_out, is_atomic, limits.has_waited_for_scripts;
        FullPromiseTable: Refused(Overloaded), not Contended, if is_atomic, limits.has_full_table;
        CrowdedPromiseTable: Refused(Overloaded), not Unnamed, if is_atomic, limits.has_crowded_table;
        InjectedOverload: Refused(Overloaded), not Unnamed, if limits.has_injected_overload;
        FullQueue: Refused(Overloaded), not ResultErased, if limits.has_full_queue;
        NoHintRoom: Refused(NoHintRoom), not Contended, if limits.needs_full_fallback;
        NoHintRoom: Refused(TooFarAhead), not Refused(ClockAhead), if limits.needs_full_fallback, clocks.is_fallback_behind;
        DisputedAfterRestart: Unnamed, not Refused(Overloaded), if faults.needs_disputed_node;
        NewOwnerCutOff: Unnamed, not ResultErased, if faults.needs_cut_off_new_owner;
        IssuerFailsAfterResponse: Unnamed, not Contended, if faults.has_lost_issuer;
        FailureBesideWrite: ResultErased, not Contended, if races.is_beside_write_of_idle_key, faults.has_failing_node;
        OverwrittenWrite: VersionErased, not ResultErased, if races.is_beside_write, faults.has_faulty_node;
        FailureBehindClock: ResultErased, not Contended, if clocks.are_versions_ahead, faults.has_failing_node;
        InjectedForgottenRound: ResultErased, not Contended, if races.is_beside_forgotten_round;
        PlainWrite: ResultErased, not Contended, if races.is_beside_plain_write;
        PurgedResult: ResultErased, not VersionErased, if limits.is_below_horizon;
        InjectedTakeBack: Contended, not Impossible, if has_timed_out, races.has_raced_with_rounds, faults.has_injected_take_back;
        InjectedRaceBehindClock: Contended, not Impossible, if has_timed_out, races.has_raced_with_rounds, faults.competes_behind_clock;
        OutbidContext: Contended, not Unnamed, if has_context, races.has_raced_with_rounds;
    }
}

#[test]
fn a_faulty_node_outside_the_quorum_excuses_nothing() {
    let faulty: [Circumstance; 2] = [
        |it| (it.has_timed_out, it.is_atomic) = (true, true),
        |it| (it.faults.has_faulty_node, it.faults.has_failing_node) = (true, true),
    ];
    for cause in [Unnamed, Contended, ResultErased, Refused(Overloaded)] {
        assert_eq!(exception(cause, &faulty), None);
    }
}

#[test]
fn an_unready_node_is_excused_only_for_the_reason_that_it_states() {
    let saving = UnreadyNode { is_saving_epoch: true, ..UnreadyNode::default() };
    assert_eq!(saving.exception(&NotReady::NotAMember), Some(Exception::ChangingRole));
    assert_eq!(UnreadyNode::default().exception(&NotReady::NotAMember), None);
    assert_eq!(saving.exception(&NotReady::DiskHangs), None);
    assert_eq!(saving.exception(&NotReady::ClockSkew), None);

    let unreached = NotReady::NotReachedBy(vec![crate::name(1)]);
    assert_eq!(saving.exception(&unreached), Some(Exception::NotReachedByFaultyPeer));
    assert_eq!(UnreadyNode { awaits_healthy_peer: true, ..saving }.exception(&unreached), None);
}
