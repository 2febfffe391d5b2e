"""Connections for load generators that poll many sockets in one thread. Each has one request in progress at a time."""

from __future__ import annotations

import socket
import struct
from abc import ABC, abstractmethod

from resp import RequestError

VALUE = "v" * 100


def encode(*command: str) -> bytes:
    """Encode a Redis command."""
    return "".join([f"*{len(command)}\r\n", *(f"${len(it)}\r\n{it}\r\n" for it in command)]).encode()


class LoadConnection(ABC):
    """A TCP connection, which counts the requests that the server rejects."""

    def __init__(self, address: str) -> None:
        """Connect."""
        self.rejected = 0
        host, _, port = address.rpartition(":")
        self._socket = socket.create_connection((host, int(port)))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def fileno(self) -> int:
        """Return the descriptor to poll."""
        return self._socket.fileno()

    def close(self) -> None:
        """Disconnect."""
        self._socket.close()

    @abstractmethod
    def get(self, key: str) -> None:
        """Start to read a key that has VALUE."""

    @abstractmethod
    def set(self, key: str) -> None:
        """Start to write VALUE."""

    @abstractmethod
    def receive(self) -> bool:
        """Read from the socket once. Return whether that has completed the request."""

    def finish(self) -> None:
        """Wait until the request is complete."""
        while not self.receive():
            pass

    def _read(self) -> bytes:
        if data := self._socket.recv(16384):
            return data
        raise RequestError("the server has closed the connection")


class RespConnection(LoadConnection):
    """A connection to Quorate's Redis port."""

    AFTER_SET = b""

    def __init__(self, address: str) -> None:
        """Connect."""
        super().__init__(address)
        self._missing_replies, self._partial_line = 0, b""

    def get(self, key: str) -> None:
        """Send GET."""
        self.send(*self.pipeline("GET", [key]))

    def set(self, key: str) -> None:
        """Send SET."""
        self.send(*self.pipeline("SET", [key]))

    @classmethod
    def pipeline(cls, command: str, keys: list[str]) -> tuple[bytes, int]:
        """Encode a GET or SET of each key. Return that, and the number of replies."""
        if command == "GET":
            return b"".join(encode("GET", key) for key in keys), len(keys)
        return b"".join(encode("SET", key, VALUE) for key in keys) + cls.AFTER_SET, len(keys) + bool(cls.AFTER_SET)

    def send(self, commands: bytes, replies: int) -> None:
        """Send a pipeline."""
        self._missing_replies = replies
        self._socket.sendall(commands)

    def receive(self) -> bool:
        """Count the lines that end a reply, which is much cheaper than parsing. Only a value has a second one."""
        lines, end, self._partial_line = (self._partial_line + self._read()).rpartition(b"\n")
        lines = b"\n" + lines + end
        if b"\n$-1" in lines:
            raise RequestError("a key is missing")
        self.rejected += lines.count(b"\n-")
        self._missing_replies -= lines.count(b"\n") - 1 - lines.count(b"\n$")
        return self._missing_replies == 0


class ReplicatedRedisConnection(RespConnection):
    """A connection to a Redis primary. A write waits until a second node has it, as in Quorate."""

    AFTER_SET = encode("WAIT", "1", "0")


class EtcdConnection(LoadConnection):
    """Unary gRPC calls over HTTP/2 (RFC 9113). etcd's JSON gateway would add a hop to every request."""

    DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
    END_STREAM, ACK, END_HEADERS = 1, 1, 4
    FRAME_HEADER = struct.Struct(">3sBBI")

    def __init__(self, address: str) -> None:
        """Connect, and allow the server to send more than any measurement reads."""
        super().__init__(address)
        self._stream, self._received, self._has_message = -1, b"", False
        window = self._frame(self.WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4, "big"))
        self._socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + self._frame(self.SETTINGS, 0, 0, b"") + window)

    def get(self, key: str) -> None:
        """Send a linearizable read."""
        self._call("Range", key)

    def set(self, key: str) -> None:
        """Send a put."""
        self._call("Put", key, VALUE)

    def receive(self) -> bool:
        """Handle the frames that have arrived. A call that fails ends without a message."""
        self._received += self._read()
        is_complete, start = False, self.FRAME_HEADER.size
        while len(self._received) >= start:
            length, kind, flags, _ = self.FRAME_HEADER.unpack_from(self._received)
            end = start + int.from_bytes(length, "big")
            if len(self._received) < end:
                break
            payload, self._received = self._received[start:end], self._received[end:]
            self._has_message |= kind == self.DATA
            is_complete |= kind == self.HEADERS and bool(flags & self.END_STREAM)
            if kind in (self.SETTINGS, self.PING) and not flags & self.ACK:
                self._socket.sendall(self._frame(kind, self.ACK, 0, payload if kind == self.PING else b""))
            if kind in (self.RST_STREAM, self.GOAWAY):
                raise RequestError(f"etcd has aborted a call: {payload!r}")
        self.rejected += is_complete and not self._has_message
        return is_complete

    def _call(self, method: str, *fields: str) -> None:
        """Send a message with the fields 1, 2 and so on. All strings are so short that their lengths take one byte."""

        def counted(text: str) -> bytes:
            return bytes([len(text)]) + text.encode()

        self._stream, self._has_message = self._stream + 2, False
        headers = {":method": "POST", ":scheme": "http", ":path": f"/etcdserverpb.KV/{method}", ":authority": "etcd"}
        headers |= {"content-type": "application/grpc", "te": "trailers"}
        literals = b"".join(b"\0" + counted(name) + counted(text) for name, text in headers.items())  # RFC 7541 §6.2.2
        message = b"".join(bytes([number << 3 | 2]) + counted(text) for number, text in enumerate(fields, 1))
        self._socket.sendall(
            self._frame(self.HEADERS, self.END_HEADERS, self._stream, literals)
            + self._frame(self.DATA, self.END_STREAM, self._stream, struct.pack(">BI", 0, len(message)) + message)
        )

    def _frame(self, kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        return self.FRAME_HEADER.pack(len(payload).to_bytes(3, "big"), kind, flags, stream) + payload
