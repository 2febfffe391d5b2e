"""Network backends for httpcore2 that enforce one deadline for a whole request.

httpcore2's own timeouts apply to each socket operation, so a slow node could prolong a request indefinitely.
"""

from __future__ import annotations

import asyncio
import contextlib
from concurrent import futures
from contextvars import ContextVar
from time import monotonic
from typing import TYPE_CHECKING, Any

import httpcore2

from quorate_kv._lookup import Lookup, Resolver

if TYPE_CHECKING:
    import ssl
    from collections.abc import Iterator

    from quorate_kv._attempts import Limits

_CONNECT_TIMEOUT_S = 1.0
"""The time limit for opening a connection. It does not include the name lookup."""
_MAX_TIMEOUT_S = 86_400.0
"""Sockets do not accept an infinite timeout."""
_WRITE_BYTES = 16 * 1024
"""A blocking write restarts its timeout whenever it makes progress, so data is written in small chunks."""
_NEXT_ADDRESS_AFTER_S = 0.25
"""How long an asyncio connection attempt may take before the host's next address is tried in parallel."""

_limits: ContextVar[Limits] = ContextVar("limits")


@contextlib.contextmanager
def limited(limits: Limits) -> Iterator[None]:
    """Apply the time limits of an attempt to the name lookups and socket operations of this thread or task."""
    previous = _limits.set(limits)
    try:
        yield
    finally:
        _limits.reset(previous)


def _remaining(error: type[httpcore2.TimeoutException], limit: float = _MAX_TIMEOUT_S) -> float:
    remaining = _limits.get().deadline - monotonic()
    if remaining <= 0:
        raise error("timed out")
    return min(remaining, limit)


class Backend(httpcore2.NetworkBackend):
    """Opens blocking connections."""

    def __init__(self) -> None:
        """Create a backend with its own name lookups."""
        self._resolver = Resolver()

    def connect_tcp(self, host: str, port: int, *_: object, **__: object) -> httpcore2.NetworkStream:
        """Connect to the first address of the host that accepts."""

        def connect(ip: str) -> httpcore2.NetworkStream:
            timeout = _remaining(httpcore2.ConnectTimeout, _CONNECT_TIMEOUT_S)
            return _Stream(httpcore2.SyncBackend().connect_tcp(ip, port, timeout))

        lookup = Lookup(self._resolver, host, _limits.get())
        for lookups, seconds in lookup.waits():
            futures.wait(lookups, seconds, futures.FIRST_COMPLETED)
        *others, last = lookup.ips()
        for ip in others:
            with contextlib.suppress(httpcore2.ConnectError, httpcore2.ConnectTimeout):
                return connect(ip)
        return connect(last)


class _Stream(httpcore2.NetworkStream):
    def __init__(self, inner: httpcore2.NetworkStream) -> None:
        self._inner = inner

    def read(self, max_bytes: int, *_: object, **__: object) -> bytes:
        return self._inner.read(max_bytes, _remaining(httpcore2.ReadTimeout))

    def write(self, buffer: bytes, *_: object, **__: object) -> None:
        for start in range(0, len(buffer), _WRITE_BYTES):
            self._inner.write(buffer[start : start + _WRITE_BYTES], _remaining(httpcore2.WriteTimeout))

    def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, *_: object, **__: object
    ) -> httpcore2.NetworkStream:
        try:
            timeout = _remaining(httpcore2.ConnectTimeout, _CONNECT_TIMEOUT_S)
        except httpcore2.ConnectTimeout:
            self.close()
            raise
        return _Stream(self._inner.start_tls(ssl_context, server_hostname, timeout))

    def close(self) -> None:
        self._inner.close()

    def get_extra_info(self, info: str) -> Any:  # noqa: ANN401
        return self._inner.get_extra_info(info)


class AsyncBackend(httpcore2.AsyncNetworkBackend):
    """Opens connections for asyncio."""

    def __init__(self) -> None:
        """Create a backend with its own name lookups."""
        self._resolver = Resolver()

    async def connect_tcp(self, host: str, port: int, *_: object, **__: object) -> httpcore2.AsyncNetworkStream:
        """Connect to the first address of the host that accepts."""
        lookup = Lookup(self._resolver, host, _limits.get())
        for lookups, seconds in lookup.waits():
            waiters = [asyncio.wrap_future(it) for it in lookups]
            try:
                await asyncio.wait(waiters, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
            finally:
                # A lookup may finish after the event loop has been closed, and must not notify it then.
                for waiter in waiters:
                    waiter.cancel()
        return _AsyncStream(await _connect_to_any(lookup.ips(), port))


async def _connect_to_any(ips: list[str], port: int) -> httpcore2.AsyncNetworkStream:
    """Connect to the first of `ips` that accepts, trying the next one in parallel if one is slow (RFC 8305 §5)."""
    timeout = _remaining(httpcore2.ConnectTimeout, _CONNECT_TIMEOUT_S)
    if len(ips) == 1:
        return await httpcore2.AnyIOBackend().connect_tcp(ips[0], port, timeout)

    async def connect(ip: str) -> httpcore2.AsyncNetworkStream:
        return await httpcore2.AnyIOBackend().connect_tcp(ip, port, _remaining(httpcore2.ConnectTimeout, timeout))

    untried = list(ips)
    attempts: set[asyncio.Task[httpcore2.AsyncNetworkStream]] = set()
    try:
        while True:
            if untried:
                attempts.add(asyncio.create_task(connect(untried.pop(0))))
            pause = _NEXT_ADDRESS_AFTER_S if untried else None
            done, _ = await asyncio.wait(attempts, timeout=pause, return_when=asyncio.FIRST_COMPLETED)
            for attempt in done:
                attempts.remove(attempt)
                if attempt.exception() is None or not (attempts or untried):
                    return attempt.result()
    finally:
        for attempt in attempts:
            attempt.cancel()
        for outcome in await asyncio.gather(*attempts, return_exceptions=True):
            if isinstance(outcome, httpcore2.AsyncNetworkStream):
                await outcome.aclose()


class _AsyncStream(httpcore2.AsyncNetworkStream):
    def __init__(self, inner: httpcore2.AsyncNetworkStream) -> None:
        self._inner = inner

    async def read(self, max_bytes: int, *_: object, **__: object) -> bytes:
        return await self._inner.read(max_bytes, _remaining(httpcore2.ReadTimeout))

    async def write(self, buffer: bytes, *_: object, **__: object) -> None:
        await self._inner.write(buffer, _remaining(httpcore2.WriteTimeout))

    async def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, *_: object, **__: object
    ) -> httpcore2.AsyncNetworkStream:
        try:
            timeout = _remaining(httpcore2.ConnectTimeout, _CONNECT_TIMEOUT_S)
        except httpcore2.ConnectTimeout:
            await self.aclose()
            raise
        return _AsyncStream(await self._inner.start_tls(ssl_context, server_hostname, timeout))

    async def aclose(self) -> None:
        await self._inner.aclose()

    def get_extra_info(self, info: str) -> Any:  # noqa: ANN401
        return self._inner.get_extra_info(info)
