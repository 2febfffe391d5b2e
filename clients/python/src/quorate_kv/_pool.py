"""Connection pools in which a connection belongs to one request at a time.

The pool of httpcore2 examines every open connection for each request, so calls slow down while watches and long polls
hold many. It also keeps connections open if it is used after being closed.
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Generic, TypeVar

import httpcore2

from quorate_kv._network import AsyncBackend, Backend

if TYPE_CHECKING:
    import ssl
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterator

_MAX_IDLE_CONNECTIONS = 32
_MAX_IDLE_S = 5.0
"""Connections that were idle for longer are not reused, because the node may be about to close them."""

C = TypeVar("C", bound="httpcore2.HTTPConnection | httpcore2.AsyncHTTPConnection")


class _Connections(Generic[C]):
    """Tracks which connections are open and which are idle. It is thread-safe, and its callers close them."""

    def __init__(self, create: Callable[[httpcore2.Origin], C]) -> None:
        self._create = create
        self._guard = threading.Lock()
        self._open: set[C] = set()
        self._idle: list[C] = []
        """The most recently used connection is last."""
        self._is_shut_down = False

    def take(self, origin: httpcore2.Origin) -> C:
        """Return an idle connection, or a new one that connects on first use."""
        with self._guard:
            for index in reversed(range(len(self._idle))):
                if self._idle[index].can_handle_request(origin):
                    return self._idle.pop(index)
            connection = self._create(origin)
            self._open.add(connection)
            return connection

    def keep(self, connection: C) -> bool:
        """Make a connection idle, or return `False` if it cannot be reused."""
        with self._guard:
            is_reusable = connection.is_available() and not self._is_shut_down
            if is_reusable:
                self._idle.append(connection)
            return is_reusable

    def take_surplus(self) -> C | None:
        """Return the oldest idle connection if there are too many, or if it has expired."""
        with self._guard:
            count = len(self._idle)
            is_surplus = count > _MAX_IDLE_CONNECTIONS or (count > 1 and self._idle[0].has_expired())
            return self._idle.pop(0) if is_surplus else None

    def forget(self, connection: C) -> None:
        with self._guard:
            self._open.discard(connection)

    def shut_down(self) -> set[C]:
        """Stop reusing connections, and return all that are open."""
        with self._guard:
            connections, self._open, self._idle = self._open, set(), []
            self._is_shut_down = True
            return connections


class Pool(httpcore2.ConnectionInterface):
    """The connections of a blocking client. After it is closed, each request uses a connection of its own."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        """Create an empty pool."""
        backend = Backend()
        self._connections = _Connections(
            lambda origin: httpcore2.HTTPConnection(origin, tls, _MAX_IDLE_S, network_backend=backend)
        )

    def handle_request(self, request: httpcore2.Request) -> httpcore2.Response:
        """Send a request. Its connection returns to the pool when the response is closed."""
        while True:
            connection = self._connections.take(request.url.origin)
            try:
                if not connection.has_expired():
                    response = connection.handle_request(request)
                    break
            except httpcore2.ConnectionNotAvailable:
                pass  # the node has closed the idle connection, and nothing was sent
            except BaseException:
                self._discard(connection)
                raise
            self._discard(connection)
        body = _Body(response, lambda: self._give_back(connection))
        return httpcore2.Response(response.status, headers=response.headers, content=body)

    def close(self) -> None:
        """Close all connections, including those in use."""
        for connection in self._connections.shut_down():
            connection.close()

    def _discard(self, connection: httpcore2.HTTPConnection) -> None:
        self._connections.forget(connection)
        connection.close()

    def _give_back(self, connection: httpcore2.HTTPConnection) -> None:
        if not self._connections.keep(connection):
            self._discard(connection)
        while (surplus := self._connections.take_surplus()) is not None:
            self._discard(surplus)


class _Body:
    def __init__(self, response: httpcore2.Response, on_close: Callable[[], None]) -> None:
        self._response = response
        self._on_close = on_close
        self._is_closed = False

    def __iter__(self) -> Iterator[bytes]:
        return self._response.iter_stream()

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            try:
                self._response.close()
            finally:
                self._on_close()


class AsyncPool(httpcore2.AsyncConnectionInterface):
    """The connections of an asyncio client. After it is closed, each request uses a connection of its own."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        """Create an empty pool."""
        backend = AsyncBackend()
        self._connections = _Connections(
            lambda origin: httpcore2.AsyncHTTPConnection(origin, tls, _MAX_IDLE_S, network_backend=backend)
        )

    async def handle_async_request(self, request: httpcore2.Request) -> httpcore2.Response:
        """Send a request. Its connection returns to the pool when the response is closed."""
        while True:
            connection = self._connections.take(request.url.origin)
            try:
                if not connection.has_expired():
                    response = await connection.handle_async_request(request)
                    break
            except httpcore2.ConnectionNotAvailable:
                pass  # the node has closed the idle connection, and nothing was sent
            except BaseException:
                await self._discard(connection)
                raise
            await self._discard(connection)
        body = _AsyncBody(response, lambda: self._give_back(connection))
        return httpcore2.Response(response.status, headers=response.headers, content=body)

    async def aclose(self) -> None:
        """Close all connections, including those in use."""
        for connection in self._connections.shut_down():
            await connection.aclose()

    async def _discard(self, connection: httpcore2.AsyncHTTPConnection) -> None:
        self._connections.forget(connection)
        await connection.aclose()

    async def _give_back(self, connection: httpcore2.AsyncHTTPConnection) -> None:
        if not self._connections.keep(connection):
            await self._discard(connection)
        while (surplus := self._connections.take_surplus()) is not None:
            await self._discard(surplus)


class _AsyncBody:
    def __init__(self, response: httpcore2.Response, on_close: Callable[[], Awaitable[None]]) -> None:
        self._response = response
        self._on_close = on_close
        self._is_closed = False

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self._response.aiter_stream()

    async def aclose(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            try:
                await self._response.aclose()
            finally:
                await self._on_close()
