"""The state machine of a lock, with a simulated clock."""

from __future__ import annotations

import pytest

from quorate_kv import ConditionError, IndeterminateError, LockLostError, RefusedError, UnavailableError
from quorate_kv._answer import Answer
from quorate_kv._lease import Lease
from quorate_kv._request import Call

UNKNOWN = IndeterminateError("unknown")


def response(version: str, body: bytes = b"") -> Answer:
    return Answer(200, {"quorate-version": version, "quorate-receipt": ""}, body)


class Scene:
    """A lease with a TTL of 30 seconds."""

    def __init__(self, timeout: float) -> None:
        """Start to acquire it at the time 0."""
        self.lease, self.now = Lease("lock", 30, timeout, 2), 0.0
        self.lease.start(self.now)

    def step(self, method: str, result: Answer | Exception, *, takes: float = 0) -> Call:
        """Sleep until the next call, check its method, and complete it."""
        while not isinstance(call := self.lease.poll(self.now), Call):
            assert call is not None, self.lease.error
            self.now += call
        assert call.method == method
        self.now += takes
        self.lease.handle(result, self.now)
        return call


def test_the_deadline_counts_from_when_the_last_successful_renewal_was_sent() -> None:
    scene = Scene(0)
    scene.step("PUT", response("1"))
    assert scene.step("PATCH", response("2"), takes=5).headers == {"If-Match": '"1"'}
    assert (scene.lease.until, scene.lease.token) == (10 + 27, "1")
    assert scene.step("PATCH", RefusedError("why")).headers == {"If-Match": '"2"'}
    scene.step("PATCH", response("3"), takes=17)
    assert not scene.lease.is_held(scene.now), "a late response does not revive the lease"
    assert str(scene.lease.error) == "the lease was not renewed in time: why"


def test_a_read_after_an_unknown_renewal_does_not_extend_the_lease() -> None:
    scene = Scene(0)
    value = scene.step("PUT", response("1")).body
    scene.step("PATCH", UNKNOWN)
    assert b"consistency=atomic" in scene.step("GET", response("1", value)).target
    scene.step("PATCH", ConditionError("", current="2"))
    scene.step("GET", response("2", value))
    assert scene.lease.until == 27
    assert scene.step("PATCH", response("3")).headers == {"If-Match": '"2"'}
    assert scene.lease.until > 37


def test_the_value_of_an_earlier_attempt_is_accepted_only_before_the_lock_is_acquired() -> None:
    scene = Scene(60)
    first = scene.step("PUT", UNKNOWN).body
    scene.step("GET", Answer(404, {}, b""))
    second = scene.step("PUT", UNKNOWN).body
    scene.step("GET", response("1", first))
    scene.step("PATCH", response("2"))
    assert scene.lease.token == "1"  # noqa: S105
    scene.step("PATCH", ConditionError("", current="9"))
    scene.step("GET", response("9", second))
    assert isinstance(scene.lease.error, LockLostError)


@pytest.mark.parametrize("error", [UNKNOWN, UnavailableError("down")])
def test_an_unknown_create_gets_two_requests_after_the_timeout(error: Exception) -> None:
    scene = Scene(0)
    value = scene.step("PUT", UNKNOWN).body
    scene.step("GET", response("1", value))
    scene.step("PATCH", error)
    assert (scene.lease.poll(scene.now), scene.lease.error, scene.lease.token) == (None, error, None)


def test_a_slow_create_is_renewed_before_the_lock_is_handed_out() -> None:
    scene = Scene(60)
    scene.step("PUT", response("1"), takes=30)
    assert not scene.lease.is_held(scene.now)
    scene.step("PATCH", ConditionError("", current=None))
    scene.step("PUT", response("5"))
    assert (scene.lease.token, scene.lease.until) == ("5", 30 + 27)


def test_a_waiter_makes_no_attempt_after_a_renewal_and_pauses_after_a_lost_race() -> None:
    scene = Scene(60)
    scene.step("PUT", ConditionError("", current="1"))
    scene.step("GET", response("2"))
    assert scene.step("GET", Answer(404, {}, b"")).headers == {"If-None-Match": '"2"'}
    assert scene.now == 0
    scene.step("PUT", ConditionError("", current="4"))
    lost_at = scene.now
    scene.step("GET", response("3"))
    assert lost_at < scene.now <= lost_at + 0.1
    scene.step("PUT", response("6"))  # a stale replica does not show whether the lock is taken
