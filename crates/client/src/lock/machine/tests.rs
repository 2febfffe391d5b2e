use FailureKind::{Indeterminate, Permanent, Transient};
use LockResponse::{Absent, Found, Refused, Waited, Written};

use super::*;

const TTL: Duration = Duration::from_secs(30);

/// A machine with a TTL of 30 s, a request timeout of 2 s, and a clock.
struct Scene {
    machine: LockMachine,
    start: Instant,
    now: Instant,
}

impl Scene {
    fn new(timeout_s: u64) -> Self {
        let now = Instant::now();
        let machine = LockMachine::new("me".into(), TTL, secs(2), now + secs(timeout_s), now);
        Self { machine, start: now, now }
    }

    /// A lock that was acquired at the start, with the token 1.
    fn held() -> Self {
        let mut scene = Self::new(0);
        scene.respond(create(1), Written(version(1)));
        scene
    }

    /// Sleeps until the next request, checks it, and returns its timeout.
    #[track_caller]
    fn expect(&mut self, expected: LockRequest) -> Duration {
        loop {
            match self.machine.poll(self.now) {
                Action::SleepUntil(at) => self.now = at,
                Action::Send(request, timeout) => {
                    assert_eq!(request, expected);
                    return timeout;
                }
                Action::Stop => panic!("{:?}", self.machine),
            }
        }
    }

    #[track_caller]
    fn respond(&mut self, request: LockRequest, response: LockResponse) {
        self.expect(request);
        self.machine.handle(Ok(response), self.now);
    }

    #[track_caller]
    fn fail(&mut self, request: LockRequest, kind: FailureKind) {
        self.expect(request);
        self.machine.handle(Err((kind, "why".into())), self.now);
    }

    /// The deadline of the lease, as the time since the start.
    fn lease(&self) -> Result<Duration, LeaseLost> {
        self.machine.lease(self.now).map(|deadline| deadline - self.start)
    }

    #[track_caller]
    fn assert_ended(&mut self, outcome: Outcome) {
        assert_eq!(self.machine.poll(self.now), Action::Stop);
        assert_eq!(self.machine.phase, Phase::Ended(outcome));
    }
}

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn version(number: u64) -> Version {
    format!("{number:016x}-n1.1").parse().unwrap()
}

fn create(attempt: u64) -> LockRequest {
    LockRequest::Create { value: format!("me-{attempt}").into(), ttl: TTL }
}

fn wait(known: u64) -> LockRequest {
    LockRequest::Wait { known: version(known) }
}

fn renew(expected: u64) -> LockRequest {
    LockRequest::Renew { expected: version(expected), ttl: TTL }
}

fn delete(expected: u64) -> LockRequest {
    LockRequest::Delete { expected: version(expected) }
}

fn found(value: &'static str, number: u64) -> LockResponse {
    Found(value.into(), version(number))
}

#[test]
fn renewals_follow_the_version_and_keep_the_token() {
    let mut scene = Scene::held();
    scene.respond(renew(1), Written(version(2)));
    scene.respond(renew(2), Written(version(3)));
    assert_eq!((scene.machine.token(), scene.lease()), (Some(version(1)), Ok(secs(20 + 27))));
    scene.machine.release(scene.now);
    scene.respond(delete(3), Written(version(4)));
    assert_eq!(scene.now - scene.start, secs(20), "a release does not wait for the next renewal");
    scene.assert_ended(Outcome::Released);
}

#[test]
fn the_deadline_counts_from_when_the_renewal_was_sent() {
    let mut scene = Scene::held();
    scene.expect(renew(1));
    scene.now += secs(5);
    scene.machine.handle(Ok(Written(version(2))), scene.now);
    assert_eq!(scene.lease(), Ok(secs(10 + 27)));
}

#[test]
fn a_renewal_that_succeeds_after_the_deadline_does_not_revive_the_lease() {
    let mut scene = Scene::held();
    scene.expect(renew(1));
    scene.now = scene.start + secs(27);
    let lost = LeaseLost::NotRenewed { last_error: None };
    assert_eq!(scene.lease(), Err(lost.clone()));
    scene.machine.handle(Ok(Written(version(2))), scene.now);
    scene.machine.release(scene.now);
    scene.assert_ended(Outcome::Lost(lost));
}

#[test]
fn failed_renewals_are_retried_until_the_deadline() {
    for kind in [Transient, Permanent] {
        let mut scene = Scene::held();
        let deadline = scene.start + secs(27);
        while scene.machine.due < deadline {
            assert!(scene.expect(renew(1)) <= (deadline - scene.now) / 2);
            scene.machine.handle(Err((kind, "why".into())), scene.now);
        }
        assert_eq!(scene.machine.poll(scene.now), Action::SleepUntil(deadline));
        scene.now = deadline;
        scene.assert_ended(Outcome::Lost(LeaseLost::NotRenewed { last_error: Some("why".into()) }));
    }
}

#[test]
fn a_read_after_an_unknown_renewal_finds_the_version_but_does_not_extend_the_lease() {
    let mut scene = Scene::held();
    scene.fail(renew(1), Indeterminate);
    scene.fail(LockRequest::Read, Transient);
    scene.respond(LockRequest::Read, found("me-1", 2));
    assert_eq!(scene.lease(), Ok(secs(27)));
    scene.respond(renew(2), Written(version(3)));
    assert!(scene.lease().unwrap() > secs(37));
    assert_eq!(scene.machine.token(), Some(version(1)));
}

#[test]
fn a_renewal_that_takes_effect_after_the_read_does_not_lose_the_lease() {
    let mut scene = Scene::held();
    scene.fail(renew(1), Indeterminate);
    scene.respond(LockRequest::Read, found("me-1", 1));
    scene.respond(renew(1), Refused(version(2)));
    scene.respond(LockRequest::Read, found("me-1", 2));
    scene.respond(renew(2), Written(version(3)));
    assert!(scene.lease().is_ok());
}

#[test]
fn any_other_value_ends_the_lease_even_one_of_an_earlier_attempt() {
    for response in [Absent, found("you-1", 2), found("me-0", 2)] {
        let mut scene = Scene::held();
        scene.respond(renew(1), Refused(version(2)));
        scene.respond(LockRequest::Read, response);
        assert_eq!(scene.lease(), Err(LeaseLost::Removed));
        scene.assert_ended(Outcome::Lost(LeaseLost::Removed));
    }
}

#[test]
fn a_taken_lock_is_awaited_until_the_timeout() {
    let mut scene = Scene::new(7);
    scene.respond(create(1), Refused(version(1)));
    assert_eq!(scene.expect(wait(1)), MAX_WAIT);
    scene.now += MAX_WAIT;
    scene.machine.handle(Ok(Waited), scene.now);
    scene.respond(create(2), Refused(version(2)));
    assert_eq!(scene.expect(wait(2)), secs(7) - MAX_WAIT);
    scene.machine.handle(Ok(Waited), scene.start + secs(7));
    scene.assert_ended(Outcome::TimedOut);
}

#[test]
fn waits_that_end_at_once_do_not_cause_a_busy_loop() {
    let mut scene = Scene::new(60);
    scene.respond(create(1), Refused(version(1)));
    scene.respond(wait(1), Waited);
    scene.respond(create(2), Refused(version(1)));
    scene.fail(wait(1), Permanent);
    scene.respond(create(3), Written(version(3)));
    assert_eq!(scene.now - scene.start, MIN_ATTEMPT_INTERVAL + MAX_BACKOFF);
    assert_eq!(scene.machine.token(), Some(version(3)));
}

#[test]
fn an_unknown_create_is_settled_even_after_the_timeout() {
    let mut scene = Scene::new(0);
    scene.fail(create(1), Indeterminate);
    scene.respond(LockRequest::Read, found("me-1", 1));
    assert_eq!(scene.machine.token(), None, "the expiry time is unknown");
    scene.respond(renew(1), Written(version(2)));
    assert_eq!(scene.machine.token(), Some(version(1)));

    for (response, outcome) in [(Absent, Outcome::Failed), (found("you-1", 1), Outcome::TimedOut)] {
        let mut scene = Scene::new(0);
        scene.fail(create(1), Indeterminate);
        scene.respond(LockRequest::Read, response);
        scene.assert_ended(outcome);
    }
}

#[test]
fn unknown_outcomes_do_not_prolong_an_acquisition_without_limit() {
    let mut scene = Scene::new(0);
    scene.fail(create(1), Indeterminate);
    scene.respond(LockRequest::Read, found("me-1", 1));
    scene.fail(renew(1), Indeterminate);
    scene.assert_ended(Outcome::Failed);
}

#[test]
fn a_create_that_takes_effect_after_the_read_is_recognized() {
    let mut scene = Scene::new(60);
    scene.fail(create(1), Indeterminate);
    scene.respond(LockRequest::Read, Absent);
    scene.respond(create(2), Refused(version(1)));
    scene.respond(LockRequest::Read, found("me-1", 1));
    scene.respond(renew(1), Written(version(2)));
    assert_eq!(scene.machine.token(), Some(version(1)));
}

#[test]
fn a_slow_create_is_renewed_before_the_lock_is_handed_out() {
    let mut scene = Scene::new(60);
    scene.expect(create(1));
    scene.now += TTL;
    scene.machine.handle(Ok(Written(version(1))), scene.now);
    assert_eq!(scene.machine.token(), None);
    scene.respond(renew(1), Absent);
    scene.respond(create(2), Written(version(5)));
    assert_eq!((scene.machine.token(), scene.lease()), (Some(version(5)), Ok(secs(30 + 27))));
}

#[test]
fn a_permanent_error_ends_an_acquisition_at_once() {
    let mut scene = Scene::new(60);
    scene.fail(create(1), Transient);
    scene.fail(create(2), Permanent);
    scene.assert_ended(Outcome::Failed);
}

#[test]
fn a_release_during_a_write_deletes_the_version_of_that_write() {
    for (mut scene, request) in [(Scene::held(), renew(1)), (Scene::new(60), create(1))] {
        scene.expect(request);
        scene.machine.release(scene.now);
        scene.machine.handle(Ok(Written(version(2))), scene.now);
        scene.respond(delete(2), Written(version(3)));
        scene.assert_ended(Outcome::Released);
    }
}

#[test]
fn an_unknown_delete_is_repeated_only_if_the_value_is_still_there() {
    let mut scene = Scene::held();
    scene.machine.release(scene.now);
    scene.fail(delete(1), Indeterminate);
    scene.respond(LockRequest::Read, found("me-1", 1));
    scene.respond(delete(1), Refused(version(7)));
    scene.respond(LockRequest::Read, found("you-1", 7));
    scene.assert_ended(Outcome::Released);
}

#[test]
fn a_release_reports_that_the_key_was_gone() {
    let mut scene = Scene::held();
    scene.machine.release(scene.now);
    scene.respond(delete(1), Absent);
    scene.assert_ended(Outcome::Lost(LeaseLost::Removed));
}

#[test]
fn a_release_gives_up_after_the_request_timeout() {
    let mut scene = Scene::held();
    scene.machine.release(scene.now);
    while scene.now < scene.start + secs(2) {
        scene.fail(delete(1), Transient);
    }
    scene.assert_ended(Outcome::Failed);
}
