"""A small asyncio client for POST requests over HTTP/1.1. It never resends one, so every failure reaches the caller."""

from __future__ import annotations

import asyncio
import re
from typing import cast

from resp import RequestError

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


class HttpConnection:
    """A connection with one request in progress at a time. It connects on demand, also after a failure."""

    def __init__(self, address: str, port: int, timeout_seconds: float) -> None:
        """Set the server, and the time limit for a request."""
        self._server = address, port
        self._head = b"POST %%s HTTP/1.1\r\nHost: %s\r\nContent-Length: %%d\r\n\r\n%%s" % address.encode()
        self._timeout_seconds = timeout_seconds
        self._stream: _Stream | None = None

    async def post(self, path: bytes, body: bytes) -> bytes:
        """Return the body of a response with status 200. Raises RequestError."""
        loop = asyncio.get_running_loop()
        if self._stream is None or self._stream.transport.is_closing():
            try:
                connecting = loop.create_connection(_Stream, *self._server)
                _, self._stream = await asyncio.wait_for(connecting, self._timeout_seconds)
            except (OSError, asyncio.TimeoutError) as error:
                raise RequestError(repr(error)) from error
        stream = self._stream
        stream.response = loop.create_future()
        stream.transport.write(self._head % (path, len(body), body))
        timer = loop.call_later(self._timeout_seconds, stream.transport.abort)
        status, content = await stream.response
        timer.cancel()
        if status != b"200":
            raise RequestError(content.decode().strip())
        return content

    def close(self) -> None:
        """Close the connection, if there is one."""
        if self._stream:
            self._stream.transport.abort()


class _Stream(asyncio.Protocol):
    transport: asyncio.Transport
    response: asyncio.Future[tuple[bytes, bytes]] | None = None
    _received = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._received += data
        if response := parse(self._received):
            self._received = b""
            self._complete(response)

    def connection_lost(self, _error: Exception | None) -> None:
        self._complete((b"", b"the request has timed out, or the connection was closed"))

    def _complete(self, response: tuple[bytes, bytes]) -> None:
        if self.response and not self.response.done():
            self.response.set_result(response)
