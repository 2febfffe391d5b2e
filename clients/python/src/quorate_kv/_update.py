"""Replacing a value by a function of it, in as many attempts as it takes. Nothing here waits or sends."""

from __future__ import annotations

import random
from time import monotonic
from typing import TYPE_CHECKING, TypedDict

from quorate_kv._arguments import check_seconds

if TYPE_CHECKING:
    from quorate_kv._answer import Value
    from quorate_kv._errors import ConditionError

_FIRST_PAUSE_S = 0.002
_MAX_PAUSE_S = 0.2


class Replacing(TypedDict, total=False):
    """Arguments of a write that replaces what was read, and nothing else."""

    if_absent: bool
    if_match: str
    content_type: str | None


def replacing(value: Value | None) -> Replacing:
    """Give the condition, and keep the type."""
    return {"if_absent": True} if value is None else {"if_match": value.version, "content_type": value.content_type}


class Conflicts:
    """The attempts of one update that other clients have overtaken."""

    def __init__(self, timeout: float, client_timeout: float) -> None:
        """Begin; the time runs from now. With a `timeout` of 0 there is one attempt, with the client's timeout."""
        check_seconds("timeout", timeout)
        self._client_timeout = client_timeout
        self._deadline = monotonic() + timeout if timeout > 0 else None
        # A write that the deadline cuts short has an unknown outcome, so none is retried just before it.
        self._retry_until = monotonic() + timeout - min(client_timeout, timeout / 2)
        self._pause = _FIRST_PAUSE_S

    def timeout(self) -> float | None:
        """Return the timeout of the next read or write; `None` if the client's own ends first."""
        if self._deadline is None:
            return None
        remaining = max(self._deadline - monotonic(), 0.001)
        return remaining if remaining < self._client_timeout else None

    def pause(self, error: ConditionError) -> float:
        """Say how long to wait before the next attempt; raises the error if there is no time for one."""
        self._pause = min(2 * self._pause, _MAX_PAUSE_S)
        pause = random.uniform(0, self._pause)  # noqa: S311
        if monotonic() + pause >= self._retry_until:
            raise error
        return pause
