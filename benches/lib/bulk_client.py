"""A blocking Redis and HTTP client for large values. It discards what it reads, and counts the outcomes."""

from __future__ import annotations

import json
import re
import socket
from collections import Counter
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import cache
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

# A message in pieces, so that all requests can share one copy of a large value.
Parts = list[bytes]

BUFFER_BYTES = 64 << 10
# The elements of longer Redis arrays must have equal sizes, because they are skipped without being parsed.
MAX_PARSED_ELEMENTS = 500
MAX_KEPT_STRING_BYTES = 1024
# These errors promise that nothing was written. Page faults count toward the CPU time of a script.
REJECTION_CODES = ("TRYAGAIN", "OOM", "CLUSTERDOWN", "LOADING", "ERR script exceeded the time limit")
# All threads receive into this buffer, and none reads it.
_DISCARDED = memoryview(bytearray(1 << 20))


def command(line: str, *arguments: bytes) -> Parts:
    """Encode a Redis command from the words of `line` and further arguments."""
    words = [*line.encode().split(), *arguments]
    return [b"*%d\r\n" % len(words), *(part for word in words for part in (b"$%d\r\n" % len(word), word, b"\r\n"))]


@dataclass(frozen=True)
class Effect:
    """The evidence of one write: the reply to the Redis command `query` contains `marker`."""

    query: str
    marker: str
    # Whether the evidence outlasts later writes.
    is_lasting: bool = True


@cache
def _without_numbers(error: str) -> str:
    """Let messages that differ only in their numbers count as one."""
    return re.sub(r"(?<= )\d+", "N", error)


@dataclass
class Outcomes:
    """The outcomes of requests. Each command of a pipeline and each item of a batch counts separately."""

    successes: int = 0
    rejections: Counter[str] = field(default_factory=Counter)
    failures: Counter[str] = field(default_factory=Counter)
    acknowledged_writes: list[Effect] = field(default_factory=list)
    rejected_writes: list[Effect] = field(default_factory=list)

    def record(self, error: str | None, effects: Sequence[Effect] = (), *, is_rejection: bool = False) -> bool:
        """Count an outcome, and return whether it is a success."""
        if error is None:
            self.successes += 1
            self.acknowledged_writes += effects
            return True
        (self.rejections if is_rejection else self.failures)[_without_numbers(error)] += 1
        if is_rejection:
            self.rejected_writes += effects
        return False

    def errors(self) -> Counter[str]:
        """Return the rejections and the other failures."""
        return self.rejections + self.failures

    def add(self, other: Outcomes) -> None:
        """Add the outcomes of another client."""
        self.successes += other.successes
        self.rejections += other.rejections
        self.failures += other.failures
        self.acknowledged_writes += other.acknowledged_writes
        self.rejected_writes += other.rejected_writes


class Stream:
    """A connection to a local port."""

    def __init__(self, port: int, timeout_seconds: float) -> None:
        """Connect. The timeout applies to each read and write."""
        self.socket = socket.create_connection(("127.0.0.1", port), timeout_seconds)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._input = self.socket.makefile("rb")

    def close(self) -> None:
        """Disconnect."""
        self._input.close()
        self.socket.close()

    def send(self, parts: Iterable[bytes]) -> None:
        """Send a message. If the node closes the connection meanwhile, its response can still be read."""
        with suppress(ConnectionError), self.socket.makefile("wb", BUFFER_BYTES) as output:
            output.writelines(parts)

    def read_reply(self) -> bytes:
        """Return a Redis reply as it was sent."""
        line = self._line()
        if line.startswith(b"*"):
            return line + b"".join(self.read_reply() for _ in range(int(line[1:])))
        return line + self._input.read(_bulk_bytes(line))

    def skip_reply(self) -> str | None:
        """Discard a Redis reply, and return the first error in it."""
        line = self._line()
        if line.startswith(b"-"):
            return line[1:].decode(errors="replace").strip()
        if not line.startswith(b"*"):
            self._skip(_bulk_bytes(line))
            return None
        count = int(line[1:])
        if count > MAX_PARSED_ELEMENTS:
            self._skip((count - 2) * len(self.read_reply()))
            count = 1
        return self.skip_replies(count)

    def skip_replies(self, count: int) -> str | None:
        """Discard Redis replies, and return the first error in them."""
        errors = [self.skip_reply() for _ in range(count)]
        return next(filter(None, errors), None)

    def _line(self) -> bytes:
        line = self._input.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionResetError
        if line[0] not in b"+-:$*":
            raise OSError(f"malformed reply: {line[:40]!r}")
        return line

    def _skip(self, count: int) -> None:
        while count:
            if not (received := self._input.readinto(_DISCARDED[:count])):
                raise ConnectionResetError
            count -= received


def _bulk_bytes(line: bytes) -> int:
    """Return how many bytes follow the first line of a reply that is not an array."""
    return int(line[1:]) + 2 if line.startswith(b"$") and line != b"$-1\r\n" else 0


def _without_long_strings(response: HTTPResponse) -> bytes:
    """Read a JSON body, and shorten the base64 values in it."""
    if response.length is not None and response.length <= 4 * BUFFER_BYTES:
        return response.read()
    kept = []
    while chunk := response.read(4 * BUFFER_BYTES):
        start = 0
        while start < len(chunk):
            end = chunk.find(b'"', start) + 1 or len(chunk)
            kept.append(chunk[max(start, end - MAX_KEPT_STRING_BYTES) : end])
            start = end
    return b"".join(kept)


@dataclass(frozen=True)
class Ports:
    """The listeners of a node."""

    http: int
    redis: int


class BulkClient:
    """A client of one node. It connects on demand and never resends. Requests return whether they succeeded."""

    def __init__(self, ports: Ports, timeout_seconds: float) -> None:
        """Set the node, and the timeout of each read and write."""
        self.ports = ports
        self.outcomes = Outcomes()
        self._timeout_seconds = timeout_seconds
        self._streams: dict[int, Stream] = {}

    def close(self) -> None:
        """Close all connections."""
        while self._streams:
            self._streams.popitem()[1].close()

    @contextmanager
    def stream(self, port: int) -> Iterator[Stream]:
        """Return the connection to a port. If it breaks, count a failure and leave the block."""
        if port not in self._streams:
            self._streams[port] = Stream(port, self._timeout_seconds)
        try:
            yield self._streams[port]
        except (OSError, HTTPException) as error:
            self.outcomes.record("connection closed" if isinstance(error, ConnectionError) else f"client: {error}")
            self.close()

    def redis(self, request: Parts, *effects: Effect, replies: int = 1) -> bool:
        """Send one command, or a transaction with this many replies."""
        with self.stream(self.ports.redis) as stream:
            stream.send(request)
            return self._record_reply(stream.skip_replies(replies), effects)
        return False

    def multi(self, commands: Sequence[Parts], *effects: Effect) -> bool:
        """Send commands between MULTI and EXEC."""
        parts = [part for each in (command("MULTI"), *commands, command("EXEC")) for part in each]
        return self.redis(parts, *effects, replies=len(commands) + 2)

    def pipeline(self, commands: Sequence[Parts], effects: Sequence[Effect] = ()) -> None:
        """Send all commands, and then read their replies. Writes have one effect each."""
        with self.stream(self.ports.redis) as stream:
            stream.send(part for each in commands for part in each)
            for index in range(len(commands)):
                self._record_reply(stream.skip_reply(), effects[index : index + 1])

    def http(self, line: str, body: Sequence[bytes] = (), *effects: Effect, header: str = "") -> bool:
        """Send a request such as `GET /keys`. The writes of a batch have one effect each."""
        head = [f"{line} HTTP/1.1", "Host: localhost", f"Content-Length: {sum(map(len, body))}", *header.splitlines()]
        with self.stream(self.ports.http) as stream, closing(HTTPResponse(stream.socket)) as response:
            stream.send(["\r\n".join([*head, "", ""]).encode(), *body])
            response.begin()
            is_parsed = response.status >= HTTPStatus.BAD_REQUEST or line.startswith("POST /batch")
            text = _without_long_strings(response) if is_parsed else b""
            while response.readinto(_DISCARDED):
                pass
            if response.length:
                raise ConnectionResetError
            if response.will_close:
                self.close()
            result = json.loads(text or b"{}") | {"status": response.status}
            if "results" not in result:
                return self._record_result(result, effects, is_retryable="Retry-After" in response.headers)
            succeeded = [
                self._record_result(item, effects[index : index + 1], is_retryable=not effects)
                for index, item in enumerate(result["results"])
            ]
            return all(succeeded)
        return False

    def post(self, path: str, items: Iterable[Parts], *effects: Effect) -> bool:
        """Send a batch or a transaction."""
        body = [b'{"items":[', *[part for each in items for part in (b",", *each)][1:], b"]}"]
        return self.http(f"POST {path}", body, *effects, header="Content-Type: application/json")

    def _record_reply(self, error: str | None, effects: Sequence[Effect]) -> bool:
        return self.outcomes.record(error, effects, is_rejection=(error or "").startswith(REJECTION_CODES))

    def _record_result(self, result: dict[str, Any], effects: Sequence[Effect], *, is_retryable: bool) -> bool:
        status, outcome = result["status"], result.get("outcome")
        if status < HTTPStatus.BAD_REQUEST:
            return self.outcomes.record(None, effects)
        if outcome is None and is_retryable and status == HTTPStatus.SERVICE_UNAVAILABLE:
            outcome = "rejected"
        is_rejection = outcome == "rejected" and status >= HTTPStatus.INTERNAL_SERVER_ERROR
        error = f"{status} {outcome or 'error'}: {result.get('detail')}"
        return self.outcomes.record(error, effects, is_rejection=is_rejection)
