"""Name lookups that outlive the attempt that started them.

`getaddrinfo` has no timeout and cannot be canceled, so it runs in a thread. Concurrent calls and retries share its
result instead of starting over.
"""

from __future__ import annotations

import contextlib
import ipaddress
import socket
import threading
from concurrent.futures import Future
from dataclasses import dataclass
from time import monotonic
from typing import TYPE_CHECKING

import httpcore2

if TYPE_CHECKING:
    from collections.abc import Iterator

    from quorate_kv._attempts import Limits

_FRESH_FOR_S = 1.0
"""How long the addresses of a name are reused. This is short, because nodes can move."""
_OTHER_NAMES_AFTER_S = 0.5
"""How long to wait for a lookup before looking up the other nodes' names in parallel."""
_MAX_WAIT_S = 86_400.0
"""Locks do not accept an infinite timeout."""


@dataclass(frozen=True)
class Resolved:
    """The result of a lookup: IP addresses, or none and the reason."""

    ips: list[str]
    fresh_until: float = 0
    error: str = ""


class Resolver:
    """Resolves host names. At most one lookup per name runs at a time."""

    def __init__(self) -> None:
        """Start without any results."""
        self._lock = threading.Lock()
        self._latest: dict[str, Future[Resolved]] = {}

    def start(self, host: str) -> Future[Resolved]:
        """Return a lookup of `host` that is running or fresh, starting one if necessary."""
        lookup: Future[Resolved] = Future()
        lookup.set_running_or_notify_cancel()  # so that one waiter cannot cancel it for the others
        with contextlib.suppress(ValueError):
            lookup.set_result(Resolved([str(ipaddress.ip_address(host))]))
            return lookup
        with self._lock:
            latest = self._latest.get(host)
            if latest is not None and (not latest.done() or monotonic() < latest.result().fresh_until):
                return latest
            threading.Thread(target=lambda: lookup.set_result(_resolve(host)), daemon=True).start()
            self._latest[host] = lookup
        return lookup


def _resolve(host: str) -> Resolved:
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        return Resolved([], error=str(error))
    return Resolved([str(it[4][0]) for it in found], monotonic() + _FRESH_FOR_S)


class Lookup:
    """The name lookup of one attempt. It may last until the call's deadline, unless another node is resolved first."""

    def __init__(self, resolver: Resolver, host: str, limits: Limits) -> None:
        """Start the lookup."""
        self._resolver = resolver
        self._limits = limits
        self._started = monotonic()
        self._own = resolver.start(host)

    def waits(self) -> Iterator[tuple[list[Future[Resolved]], float]]:
        """Yield lookups and a timeout until `ips` can be called. The caller waits for the first of them to finish."""
        deadline = min(self._limits.call_deadline, self._started + _MAX_WAIT_S)
        if not self._own.done():
            yield [self._own], min(_OTHER_NAMES_AFTER_S, deadline - monotonic())
        if self._own.done() or monotonic() >= deadline:
            return
        others = [self._resolver.start(host) for host in self._limits.untried_hosts]
        while not self._own.done() and monotonic() < deadline:
            running = [other for other in others if not other.done()]
            if any(other.result().ips for other in others if other not in running):
                return
            yield [self._own, *running], deadline - monotonic()

    def ips(self) -> list[str]:
        """Return the host's addresses, or raise an error that lets the call try the next node."""
        if not self._own.done():
            raise httpcore2.ConnectTimeout("the name lookup timed out")
        resolved = self._own.result()
        if not resolved.ips:
            raise httpcore2.ConnectError(resolved.error)
        self._limits.extend(monotonic() - self._started)
        return resolved.ips
