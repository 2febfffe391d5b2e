"""A small asyncio client for POST requests over HTTP/1.1 or gRPC. It never resends one, so callers see all failures."""

from __future__ import annotations

import asyncio
import re
from typing import TYPE_CHECKING, Protocol, cast

from resp import RequestError

if TYPE_CHECKING:
    from collections.abc import Callable

CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)


def parse(data: bytes) -> tuple[bytes, bytes] | None:
    """Return the status and the body of a response, or None if it is incomplete."""
    head, separator, rest = data.partition(b"\r\n\r\n")
    if not separator:
        return None
    if length := CONTENT_LENGTH.search(head):
        return (head[9:12], rest) if len(rest) >= int(length[1]) else None
    body = b""
    while True:
        line, separator, rest = rest.partition(b"\r\n")
        if not separator or len(rest) < (size := int(line, 16)) + 2:
            return None
        if size == 0:
            return head[9:12], body
        body, rest = body + rest[:size], rest[size + 2 :]


class Codec(Protocol):
    """The protocol of one connection, without I/O. The caller sends and clears `output`."""

    output: bytes

    def request(self, path: bytes, body: bytes) -> None:
        """Start a request."""

    def receive(self, data: bytes) -> bytes | None:
        """Return the body of the response once it is complete. Raises RequestError if it reports a failure."""


class Http1Codec:
    """HTTP/1.1."""

    def __init__(self) -> None:
        """Start without a request."""
        self.output = self._received = b""

    def request(self, path: bytes, body: bytes) -> None:
        """Start a POST."""
        self.output += b"POST %s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s" % (path, len(body), body)

    def receive(self, data: bytes) -> bytes | None:
        """Return the body of a complete response. Raises RequestError unless its status is 200."""
        self._received += data
        if not (response := parse(self._received)):
            return None
        self._received, (status, body) = b"", response
        if status != b"200":
            raise RequestError(body.decode().strip())
        return body


class HttpConnection:
    """A connection with one request in progress at a time. It connects on demand, also after a failure."""

    def __init__(
        self, address: str, port: int, timeout_seconds: float, codec: Callable[[], Codec] = Http1Codec
    ) -> None:
        """Set the server, the time limit for a request, and the protocol."""
        self._server = address, port
        self._timeout_seconds = timeout_seconds
        self._codec = codec
        self._stream: _Stream | None = None

    async def post(self, path: bytes, body: bytes) -> bytes:
        """Return the body of a successful response. Raises RequestError."""
        loop = asyncio.get_running_loop()
        if self._stream is None or self._stream.transport.is_closing():
            try:
                connecting = loop.create_connection(lambda: _Stream(self._codec()), *self._server)
                _, self._stream = await asyncio.wait_for(connecting, self._timeout_seconds)
            except (OSError, asyncio.TimeoutError) as error:
                raise RequestError(repr(error)) from error
        stream = self._stream
        if stream.transport.is_closing():
            raise RequestError("the connection was closed")
        stream.response = loop.create_future()
        stream.codec.request(path, body)
        stream.flush()
        timer = loop.call_later(self._timeout_seconds, stream.transport.abort)
        response = await stream.response
        timer.cancel()
        if isinstance(response, RequestError):
            raise response
        return response

    def close(self) -> None:
        """Close the connection, if there is one."""
        if self._stream:
            self._stream.transport.abort()


class _Stream(asyncio.Protocol):
    transport: asyncio.Transport
    response: asyncio.Future[bytes | RequestError] | None = None

    def __init__(self, codec: Codec) -> None:
        self.codec = codec

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.flush()

    def data_received(self, data: bytes) -> None:
        try:
            if (body := self.codec.receive(data)) is not None:
                self._complete(body)
        except RequestError as error:
            self._complete(error)
        self.flush()

    def connection_lost(self, _error: Exception | None) -> None:
        self._complete(RequestError("the request has timed out, or the connection was closed"))

    def flush(self) -> None:
        if self.codec.output:
            self.transport.write(self.codec.output)
            self.codec.output = b""

    def _complete(self, response: bytes | RequestError) -> None:
        if self.response and not self.response.done():
            self.response.set_result(response)
