"""The state of a series of long polls that wait for a key to change. This module does no I/O."""

from __future__ import annotations

from http import HTTPStatus
from time import monotonic
from typing import TYPE_CHECKING

from quorate_kv._arguments import check_seconds
from quorate_kv._attempts import LAST_POLL_S
from quorate_kv._request import ABSENT, Call, Consistency, Options, tag, target

if TYPE_CHECKING:
    from quorate_kv._answer import Answer
    from quorate_kv._errors import UnavailableError

_GRACE_S = 0.25
"""Extra time for the final response to arrive, since the node sends it only when the wait ends."""
_MIN_TIMEOUT_S = 1.0
"""Even the shortest wait needs enough time to read the key once."""
_UNCHANGED = "the key has not changed in time"


class Wait:
    """One `wait_for_change` call, across all its long polls."""

    def __init__(self, key: str | bytes, known: str | None, timeout: float, consistency: Consistency | None) -> None:
        """Start the wait's timeout."""
        check_seconds("timeout", timeout)
        self._target = target(key, Options(consistency=consistency))
        self._known = None if known == ABSENT else known
        self._headers = {} if self._known is None else {"If-None-Match": tag("known", self._known)}
        self._end = monotonic() + timeout
        self._deadline = monotonic() + max(timeout + _GRACE_S, _MIN_TIMEOUT_S)
        self._is_nearly_over = False

    def call(self) -> Call:
        """Return the next long poll."""
        return Call("GET", self._target, self._deadline - monotonic(), headers=self._headers, poll_until=self._end)

    def is_over(self, answer: Answer) -> bool:
        """Return whether the response reports a change. Raise `TimeoutError` if it does not and the wait has ended."""
        # A deleted key also has a version, until its tombstone is purged.
        is_same = answer.status == HTTPStatus.NOT_FOUND and self._known in (None, answer.headers.get("quorate-version"))
        if answer.status != HTTPStatus.NOT_MODIFIED and not is_same:
            return True
        if monotonic() >= self._end:
            raise TimeoutError(_UNCHANGED)
        self._is_nearly_over = monotonic() + LAST_POLL_S >= self._end
        return False

    def error(self, error: UnavailableError) -> Exception:
        """Return the error for a failed poll. If only the last response is late, the wait has simply timed out."""
        return TimeoutError(_UNCHANGED) if self._is_nearly_over and monotonic() >= self._deadline else error
