"""Unary gRPC calls over HTTP/2 (RFC 9113), and their Protocol Buffers, without I/O. Just enough for etcd's KV API."""

from __future__ import annotations

import struct
from typing import Any

from resp import RequestError

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
FRAME_HEADER, MESSAGE_HEADER = struct.Struct(">3sBBI"), struct.Struct(">BI")
STATIC_TABLE_ENTRIES = 61
VARINT, BYTES, MORE = 0, 2, 0x80


def field(number: int, value: bytes | int) -> bytes:
    """Encode a field with a number below 16. A message is the concatenation of its fields."""
    if isinstance(value, int):
        return bytes([number << 3 | VARINT]) + _varint(value)
    return bytes([number << 3 | BYTES]) + _varint(len(value)) + value


def fields(message: bytes) -> dict[int, list[Any]]:
    """Decode a message of integers, strings and nested messages. Return the values by field number."""
    found: dict[int, list[Any]] = {}
    offset = 0
    while offset < len(message):
        tag, offset = _read_varint(message, offset)
        number, offset = _read_varint(message, offset)
        length = number if tag & 7 == BYTES else 0
        found.setdefault(tag >> 3, []).append(message[offset : offset + length] if tag & 7 == BYTES else number)
        offset += length
    return found


def _varint(number: int) -> bytes:
    return bytes([number]) if number < MORE else bytes([number % MORE | MORE]) + _varint(number >> 7)


def _read_varint(data: bytes, offset: int) -> tuple[int, int]:
    number = shift = 0
    while (byte := data[offset]) & MORE:
        number, shift, offset = number | (byte - MORE) << shift, shift + 7, offset + 1
    return number | byte << shift, offset + 1


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return FRAME_HEADER.pack(len(payload).to_bytes(3, "big"), kind, flags, stream) + payload


class GrpcCodec:
    """The client side of a connection, with one call at a time. The caller sends and clears `output`."""

    def __init__(self) -> None:
        """Greet the server, and allow it to send more than any measurement reads."""
        window = _frame(WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4, "big"))
        self.output = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + _frame(SETTINGS, 0, 0, b"") + window
        self._stream, self._received, self._response = -1, b"", b""
        self._header_table: list[tuple[bytes, bytes]] = []

    def request(self, path: bytes, body: bytes) -> None:
        """Start a call. The message must fit in a frame of 16 KiB."""
        self._stream, self._response = self._stream + 2, b""
        headers = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", path), (b":authority", b"etcd")]
        headers += [(b"content-type", b"application/grpc"), (b"te", b"trailers")]
        self.output += _frame(HEADERS, END_HEADERS, self._stream, b"".join(map(self._compress, headers)))
        self.output += _frame(DATA, END_STREAM, self._stream, MESSAGE_HEADER.pack(0, len(body)) + body)

    def receive(self, data: bytes) -> bytes | None:
        """Return the response once it is complete. Raises RequestError if the call fails."""
        self._received += data
        is_complete, start = False, FRAME_HEADER.size
        while len(self._received) >= start:
            length, kind, flags, _ = FRAME_HEADER.unpack_from(self._received)
            end = start + int.from_bytes(length, "big")
            if len(self._received) < end:
                break
            payload, self._received = self._received[start:end], self._received[end:]
            is_complete |= kind == HEADERS and bool(flags & END_STREAM)
            if kind == DATA:
                self._response += payload
            elif kind in (SETTINGS, PING) and not flags & ACK:
                self.output += _frame(kind, ACK, 0, payload if kind == PING else b"")
            elif kind in (RST_STREAM, GOAWAY):
                raise RequestError(f"the server has aborted a call: {payload!r}")
        if is_complete and not self._response:
            raise RequestError("a gRPC call has failed")
        return self._response[MESSAGE_HEADER.size :] if is_complete else None

    def _compress(self, header: tuple[bytes, bytes]) -> bytes:
        """Send a header once, and afterwards its index, as gRPC's own clients do (RFC 7541 §6.1 and §6.2.1)."""
        if header in self._header_table:
            return bytes([0x80 | STATIC_TABLE_ENTRIES + 1 + self._header_table.index(header)])
        self._header_table.insert(0, header)
        return b"\x40" + b"".join(bytes([len(text)]) + text for text in header)
