"""Replacing a value by a function of it, in as many attempts as it takes. Nothing here waits or sends."""

from __future__ import annotations

import random
from time import monotonic
from typing import TYPE_CHECKING, TypedDict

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

    def __init__(self, timeout: float) -> None:
        """Begin; the time runs from now."""
        self._deadline = monotonic() + timeout
        self._pause = _FIRST_PAUSE_S

    def pause(self, error: ConditionError) -> float:
        """Say how long to wait before the next attempt; raises the error if the time is over."""
        if monotonic() >= self._deadline:
            raise error
        self._pause = min(2 * self._pause, _MAX_PAUSE_S)
        return random.uniform(0, self._pause)  # noqa: S311
