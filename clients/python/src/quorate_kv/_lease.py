"""The state machine of a lock. This module does no I/O, and its callers pass in `time.monotonic()`.

The lock is a key with a TTL and a value that is unique to one attempt. A renewal changes the key's version. After a
write with an unknown outcome the current version is therefore unknown, and an atomic read shows whether the value is
still this lock's. The Rust client has the same rules.
"""

from __future__ import annotations

import random
import secrets
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import TYPE_CHECKING, Literal

from quorate_kv._arguments import check_seconds
from quorate_kv._counter import expire_call
from quorate_kv._errors import BadAnswerError, ConditionError, IndeterminateError, LockLostError, UnavailableError
from quorate_kv._request import MAX_TIMEOUT_S, Call, Options, headers_of_write, tag, target

if TYPE_CHECKING:
    from quorate_kv._answer import Answer, Value

_MIN_TTL_S = 0.1
_MAX_TTL_S = 86_400.0
_MIN_ATTEMPT_INTERVAL_S = 0.02
"""The minimum time between two attempts on a lock that is taken. A long poll of a stale replica returns at once."""
_MAX_WAIT_S = 10.0
"""The maximum duration of one wait. Long polls are not atomic, and can miss a release."""
_WAIT_GRACE_S = 1.0
"""Extra time for the response to a long poll."""
_MIN_BACKOFF_S = 0.01
_MAX_BACKOFF_S = 0.5
_MIN_RACE_PAUSE_S = 0.1
"""The limit of the random pause after another client was faster to take a free lock. It doubles with every lost race,
so that only some of many waiters compete at each release."""
_MAX_RACE_PAUSE_S = 1.0
_LATE_REQUESTS = 2
"""The requests that may start after a timeout to settle an unknown outcome: a read, and a renewal or a delete."""


@dataclass
class _Claim:
    """A value that this lock has stored, with the version that created it and the latest known version."""

    value: bytes
    token: str
    version: str


class Lease:
    """One lock, from the first attempt to acquire it until it is released or lost. It is not thread-safe."""

    def __init__(self, key: str | bytes, ttl: float, timeout: float, request_timeout: float) -> None:
        """Validate the arguments."""
        for name, seconds in (("ttl", ttl), ("timeout", timeout)):
            if seconds is None:
                raise TypeError(f"{name} must be a number of seconds, not None")
            check_seconds(name, seconds)
        if not _MIN_TTL_S <= ttl <= _MAX_TTL_S:
            raise ValueError(f"the ttl of a lock must be from {_MIN_TTL_S} to {_MAX_TTL_S:.0f} seconds, not {ttl}")
        self.phase: Literal["new", "acquiring", "held", "releasing", "ended"] = "new"
        self.token: str | None = None
        self.error: Exception | None = None
        """Why the lease has ended, unless it was released."""
        self.until = 0.0
        """The deadline of the lease while it is held. Otherwise, when to give up acquiring or releasing it."""
        self._key, self.path = key, target(key, Options())
        self._ttl, self._timeout, self._request_timeout = ttl, timeout, min(request_timeout, MAX_TIMEOUT_S)
        self._id = b""
        self._attempts = 0
        self._step: Literal["create", "wait", "read", "renew", "delete"] = "create"
        """The request that is in flight, or else the next one."""
        self._due = self._sent = 0.0
        self._claim = _Claim(b"", "", "")
        self._other_version = ""
        self._unknown_steps: set[str] = set()
        self._last_error: Exception | None = None
        self._backoff = _MIN_BACKOFF_S
        self._late_requests = 0
        self._was_free = False
        """Whether the latest wait has found the lock free."""
        self._race_pause = _MIN_RACE_PAUSE_S

    @property
    def is_waiting(self) -> bool:
        """Whether the current step is a long poll, which can be canceled without leaving an unknown outcome."""
        return self._step == "wait"

    def start(self, now: float) -> None:
        """Start to acquire the lock."""
        if self.phase != "new":
            raise RuntimeError("a lock can be acquired only once; call lock() again")
        self._id = secrets.token_hex(16).encode()
        self.phase, self.until, self._due = "acquiring", now + self._timeout, now

    def is_held(self, now: float) -> bool:
        """Return whether the lease is valid, and end it if its deadline has passed."""
        if self.phase == "held" and now >= self.until:
            cause = "" if self._last_error is None else f": {self._last_error}"
            self._end(LockLostError(f"the lease was not renewed in time{cause}"))
        return self.phase == "held"

    def release(self, now: float) -> None:
        """Start to release the lock, or abandon its acquisition. A request may be in flight."""
        if self.is_held(now) or self.phase == "acquiring":
            self.phase, self.until = "releasing", now + self._request_timeout
            self._due, self._late_requests = now, 0

    def poll(self, now: float) -> Call | float | None:
        """Return the next call, the seconds to wait before polling again, or `None` if the lease has ended."""
        is_held = self.is_held(now)
        if self.phase == "releasing" and self._step in ("create", "wait"):
            self._end(None)
        if self.phase == "ended":
            return None
        if (pause := min(self._due, self.until) - now) > 0:
            return pause
        # An unresponsive node must leave time to renew through another one.
        call = self._call(now, min((self.until - now) / 2, self._request_timeout) if is_held else self._request_timeout)
        return replace(call, is_cleanup=self.phase == "releasing")

    def interrupted(self, now: float) -> None:
        """Take in that the call in flight was canceled."""
        self.handle(IndeterminateError("the request was canceled"), now)

    def handle(self, result: Answer | Exception, now: float) -> None:
        """Take in the result of the call in flight."""
        self.is_held(now)
        if self.phase == "ended":
            return
        self._due = now
        if self._step == "wait":
            self._waited(result, now)
        elif isinstance(result, ConditionError):
            self._refused(result.current, now)
        elif isinstance(result, Exception):
            self._failed(result, now)
        else:
            self._responded(result, now)
        if self.phase in ("acquiring", "releasing") and now >= self.until:
            self._late_requests += 1
            is_settling = self._step not in ("create", "wait") and not isinstance(result, UnavailableError)
            if not is_settling or self._late_requests > _LATE_REQUESTS:
                self._end(self._last_error or TimeoutError("timed out waiting for the lock"))

    def _call(self, now: float, timeout: float) -> Call:
        if self._step == "renew" and self.phase == "releasing":
            self._step = "delete"
        if self._step == "create":
            self._sent, self._attempts = now, self._attempts + 1
            path = target(self._key, Options(timeout=timeout, ttl=self._ttl))
            return Call("PUT", path, timeout, self._value(), headers_of_write(if_absent=True))
        if self._step == "wait":
            wait = min(max(self.until - now, 0), _MAX_WAIT_S)
            headers = {"If-None-Match": tag("version", self._other_version)}
            return Call("GET", self.path, wait + _WAIT_GRACE_S, headers=headers, poll_until=now + wait)
        if self._step == "read":
            return Call("GET", target(self._key, Options(consistency="atomic", timeout=timeout)), timeout)
        if self._step == "renew":
            self._sent = now
            return expire_call(self._key, self._ttl, self._claim.version, timeout, timeout)
        path = target(self._key, Options(timeout=timeout))
        return Call("DELETE", path, timeout, headers=headers_of_write(if_match=self._claim.version))

    def _value(self) -> bytes:
        """Return the value of the latest attempt. Its number tells a delayed create from the one that has the token."""
        return b"%s-%d" % (self._id, self._attempts)

    def _waited(self, result: Answer | Exception, now: float) -> None:
        if isinstance(result, Exception):
            self._step, self._due, self._was_free = "create", now + _MAX_BACKOFF_S, False
            return
        self._was_free = result.status == HTTPStatus.NOT_FOUND
        version = result.headers.get("quorate-version", "")
        if result.status == HTTPStatus.OK and version > self._other_version:
            # The lock was renewed or has a new holder, so an attempt would fail.
            self._other_version = version
        else:
            self._step, self._due = "create", self._sent + _MIN_ATTEMPT_INTERVAL_S

    def _responded(self, answer: Answer, now: float) -> None:
        try:
            if self._step == "read":
                self._found(answer.value())
            else:
                self._written(answer.written().version, now)
        except BadAnswerError as error:
            self._failed(error, now)

    def _written(self, version: str, now: float) -> None:
        self._last_error, self._backoff = None, _MIN_BACKOFF_S
        if self._step == "delete":
            self._end(None)
            return
        if self._step == "create":
            self._claim = _Claim(self._value(), version, version)
        self._claim.version, self._step = version, "renew"
        # If the response was slow, renew before the application starts its work.
        if self.phase == "held" or (self.phase == "acquiring" and now < self._sent + self._ttl / 2):
            self.phase, self.token, self._due = "held", self._claim.token, self._sent + self._ttl / 3
            # The node starts the TTL after the request was sent. The last tenth is a margin for clock drift.
            self.until = self._sent + self._ttl * 0.9

    def _refused(self, current: str | None, now: float) -> None:
        self._last_error, self._backoff = None, _MIN_BACKOFF_S
        if current is None or (self._step == "create" and "create" not in self._unknown_steps):
            self._not_ours(current)
            if self._was_free and self.is_waiting:
                # Leave time for further attempts.
                self._due = now + random.uniform(0, min(self._race_pause, (self.until - now) / 4))  # noqa: S311
                self._race_pause = min(2 * self._race_pause, _MAX_RACE_PAUSE_S)
        else:
            self._step = "read"  # the other version may come from an earlier write of this lock

    def _found(self, value: Value | None) -> None:
        """Handle an atomic read. It does not extend the lease, because it does not show which write set the expiry."""
        self._step = "renew"
        if value is None:
            self._not_ours(None)
        elif self._claim.value and value == self._claim.value:
            self._claim.version = value.version
        elif self.token is None and value.startswith(self._id):
            self._claim = _Claim(bytes(value), value.version, value.version)
        else:
            self._last_error = None
            self._not_ours(value.version)

    def _not_ours(self, version: str | None) -> None:
        """Handle a key that has no value, or another holder's value with this version."""
        if self.phase == "acquiring":
            self._step, self._other_version = ("create", "") if version is None else ("wait", version)
        elif "delete" in self._unknown_steps or self.token is None:
            self._end(None)
        else:
            self._end(LockLostError("the key of the lock was deleted or overwritten, or has expired"))

    def _failed(self, error: Exception, now: float) -> None:
        self._last_error, self._due = error, now + self._backoff
        self._backoff = min(2 * self._backoff, _MAX_BACKOFF_S, self._ttl / 10)
        if isinstance(error, IndeterminateError):
            self._unknown_steps.add(self._step)
            self._step = "read"
        # A lease stays valid until its deadline, whatever the error is.
        elif not isinstance(error, UnavailableError) and self.phase != "held":
            self._end(error)

    def _end(self, error: Exception | None) -> None:
        self.phase, self.error = "ended", error
