"""A parser for server-sent events (HTML standard, §9.2.6 "Interpreting an event stream"). This module does no I/O.

It ignores the `retry` field, because the client has its own backoff.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from quorate_kv._errors import BadAnswerError

MAX_EVENT_BYTES = 64 * 1024
"""The limit for the buffered part of one event. The largest valid event is about 11 KiB."""

_LINE_END = re.compile(rb"\r\n|\r|\n")
_BYTE_ORDER_MARK = b"\xef\xbb\xbf"


@dataclass(frozen=True)
class Event:
    """The fields before an empty line."""

    kind: str
    data: str | None
    """Without data, the standard dispatches no event, but the id still takes effect."""
    id: str | None
    """`None` if the previous id still applies."""


class Parser:
    """The parser for one response. An event that is incomplete when the response ends is discarded."""

    def __init__(self) -> None:
        """Start at the beginning of a response."""
        self._buffer = b""
        self._offset = 0
        self._is_after_cr = False
        self._is_first_line = True
        self._kind = ""
        self._data = bytearray()
        self._id: str | None = None

    def feed(self, chunk: bytes) -> None:
        """Add the next bytes of the response, which must not be empty."""
        start = 1 if self._is_after_cr and chunk.startswith(b"\n") else 0
        self._buffer, self._offset = self._buffer[self._offset :] + chunk[start:], 0
        self._is_after_cr = chunk.endswith(b"\r")

    def next_event(self) -> Event | None:
        """Return the next event, or `None` if more input is needed."""
        while True:
            end = _LINE_END.search(self._buffer, self._offset)
            line = self._buffer[self._offset : end.start() if end else None]
            if len(self._data) + len(line) > MAX_EVENT_BYTES:
                raise BadAnswerError(f"an event exceeds {MAX_EVENT_BYTES} bytes")
            if not end:
                return None
            self._offset = end.end()
            if self._is_first_line:
                line, self._is_first_line = line.removeprefix(_BYTE_ORDER_MARK), False
            if line:
                self._read_field(line)
                continue
            data = self._data[:-1].decode(errors="replace") if self._data else None
            event = Event(self._kind or "message", data, self._id)
            self._kind, self._data, self._id = "", bytearray(), None
            if event.data is not None or event.id is not None:
                return event

    def _read_field(self, line: bytes) -> None:
        # A comment has an empty name.
        name, _, value = line.partition(b":")
        value = value.removeprefix(b" ")
        if name == b"event":
            self._kind = value.decode(errors="replace")
        elif name == b"data":
            self._data += value + b"\n"
        elif name == b"id" and b"\0" not in value:
            self._id = value.decode(errors="replace")
