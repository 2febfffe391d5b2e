"""A small asyncio client for RESP2. It never resends a command, so every failure reaches the caller."""

from __future__ import annotations

import asyncio
from typing import Any, cast


class RequestError(Exception):
    """An error reply, a timeout or a broken connection."""


def parse(data: bytes, start: int = 0) -> tuple[Any, int]:
    """Return the reply at `start` and the offset of its end. Raises EOFError if it is incomplete."""
    end = data.find(b"\r\n", start)
    if end < 0:
        raise EOFError
    kind, line, end = data[start : start + 1], data[start + 1 : end], end + 2
    if kind == b"+":
        return line.decode(), end
    if kind == b"-":
        return RequestError(line.decode()), end
    number = int(line)
    if kind == b":":
        return number, end
    if number < 0:
        return None, end
    if kind == b"$":
        if len(data) < end + number + 2:
            raise EOFError
        return data[end : end + number].decode(), end + number + 2
    items = []
    for _ in range(number):
        item, end = parse(data, end)
        items.append(item)
    return items, end


class Connection(asyncio.Protocol):
    """A connection with one command in progress at a time. It connects on demand, also after a failure."""

    def __init__(self, host: str, port: int, timeout_seconds: float) -> None:
        """Set the address, and the time limit for connecting and for each reply."""
        self._address = host, port
        self._timeout_seconds = timeout_seconds
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._received = b""
        self._reply: asyncio.Future[Any] = self._loop.create_future()
        self._deadline = 0.0
        self._timer: asyncio.TimerHandle | None = None

    async def call(self, *command: str) -> Any:  # noqa: ANN401 - the type depends on the command
        """Send a command with ASCII arguments, and return its reply. Raises RequestError."""
        transport = self._transport or await self._connect()
        self._reply = self._loop.create_future()
        self._deadline = self._loop.time() + self._timeout_seconds
        # Commands share a timer, which costs less CPU than setting and cancelling one for each.
        if self._timer is None:
            self._check_deadline()
        arguments = "".join([f"${len(argument)}\r\n{argument}\r\n" for argument in command])
        transport.write(f"*{len(command)}\r\n{arguments}".encode("ascii"))
        reply = await self._reply
        if isinstance(reply, RequestError):
            raise reply
        return reply

    def close(self) -> None:
        """Disconnect, and fail the command in progress."""
        if self._transport:
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        """Complete the command once its whole reply has arrived."""
        self._received += data
        try:
            reply, _ = parse(self._received)
        except EOFError:
            return
        self._complete(reply)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Use this transport for the following commands."""
        self._transport = cast("asyncio.Transport", transport)

    def connection_lost(self, _error: Exception | None) -> None:
        """Fail the command in progress."""
        self._transport = None
        self._complete(RequestError("timeout" if self._loop.time() >= self._deadline else "connection lost"))

    async def _connect(self) -> asyncio.Transport:
        try:
            await asyncio.wait_for(self._loop.create_connection(lambda: self, *self._address), self._timeout_seconds)
        except (OSError, asyncio.TimeoutError) as error:
            raise RequestError("cannot connect") from error
        if self._transport is None:
            raise RequestError("connection lost")
        return self._transport

    def _complete(self, reply: object) -> None:
        self._received = b""
        if not self._reply.done():
            self._reply.set_result(reply)

    def _check_deadline(self) -> None:
        self._timer = None
        if self._reply.done():
            return
        if self._loop.time() < self._deadline:
            self._timer = self._loop.call_at(self._deadline, self._check_deadline)
        else:
            self.close()
