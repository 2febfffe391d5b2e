"""Idempotency keys, with which a write can be retried after an unknown outcome. This module does no I/O."""

from __future__ import annotations

import json
import secrets
from contextlib import suppress
from dataclasses import replace
from http import HTTPStatus
from time import monotonic
from typing import TYPE_CHECKING
from urllib.parse import parse_qsl

from quorate_kv._arguments import check_flag, header_value
from quorate_kv._errors import RefusedError
from quorate_kv._request import IDEMPOTENCY_KEY, Call

if TYPE_CHECKING:
    from quorate_kv._answer import Answer

_RETRY_S = 10.0
"""How long a write with a key is retried, unless the call or the client has a longer timeout."""
"""After this time, the client asks again whether the cluster has finished its upgrade."""
_MAX_KEY_BYTES = 255
_ATOMIC_VALUES = {"w": ("quorum",), "consistency": ("atomic", "quorum"), "sloppy": ("false",), "wait": ()}
"""The values of these parameters with which a write can have a key."""


class Idempotency:
    """Which writes of a client get a key, and whether its cluster honors them."""

    def __init__(self, client_timeout: float, *, safe_retries: bool) -> None:
        """Start without knowledge of the cluster."""
        check_flag("safe_retries", safe_retries)
        self._client_timeout = client_timeout
        self._safe_retries = safe_retries
        self._ttl: float | None = None
        """How long the cluster remembers a write. A cluster never returns to an earlier level."""

    def key_for(self, call: Call, own_key: str | None) -> str | None:
        """Return the caller's key, or a random one if the write is to have one."""
        if own_key is not None:
            # HTTP would drop the spaces around a key, and so make different keys equal.
            if header_value("idempotency_key", own_key) != own_key or not 1 <= len(own_key) <= _MAX_KEY_BYTES:
                raise ValueError(f"idempotency_key must have 1 to {_MAX_KEY_BYTES} characters, and no spaces around it")
            return own_key if call.is_write else None
        return secrets.token_hex(16) if self._safe_retries and call.is_write and _can_have_key(call) else None

    def deadline(self, call: Call, timeout: float | None) -> float:
        """Return when a write with a key gives up. `timeout` is the caller's."""
        return monotonic() + (timeout or max(call.timeout, _RETRY_S))

    def question(self, deadline: float) -> Call | None:
        """Return the call that asks how long the cluster remembers keys, unless that is known."""
        if self._ttl is not None:
            return None
        timeout = max(deadline - monotonic(), 0.001)
        return Call("GET", b"/cluster", timeout, patience=min(self._client_timeout, timeout) / 2)

    def learn(self, answer: Answer) -> None:
        """Note the response to `question`."""
        with suppress(ValueError, KeyError, TypeError):
            self._ttl = json.loads(answer.body)["idempotency_ttl_ms"] / 1000

    def with_key(self, call: Call, key: str, deadline: float) -> Call:
        """Return the call with its key. Raise `RefusedError` if the server may ignore that."""
        if self._ttl is None:
            message = "the server does not support idempotency keys: it runs Quorate 0.1, or is no Quorate node"
            raise RefusedError(message, status=HTTPStatus.NOT_IMPLEMENTED)
        # A retry must arrive while the cluster still remembers the first attempt.
        timeout = min(max(deadline - monotonic(), 0.001), self._ttl / 2)
        patience = min(self._client_timeout, timeout) / 2
        headers = {**call.headers, IDEMPOTENCY_KEY: key}
        return replace(call, headers=headers, timeout=timeout, may_resend=True, patience=patience)


def _can_have_key(call: Call) -> bool:
    """Return whether a node accepts a key for this write. This is a subset of the node's rule, `check_idempotent`."""
    parameters = parse_qsl(call.target.partition(b"?")[2].decode())
    is_atomic = all(value in _ATOMIC_VALUES.get(name, (value,)) for name, value in parameters)
    return is_atomic and "Quorate-Context" not in call.headers
