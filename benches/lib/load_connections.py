"""Connections for load generators that poll many sockets in one thread. Each has one request in progress at a time."""

from __future__ import annotations

import socket
from abc import ABC, abstractmethod
from contextlib import closing

from grpc_calls import GrpcCodec, field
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
    def fill(cls, address: str, keys: list[str]) -> None:
        """Write keys. One goes ahead, because a node's first write has to wait for its clock."""
        with closing(cls(address)) as connection:
            for batch in [keys[:1], *(keys[first : first + 100] for first in range(1, len(keys), 100))]:
                connection.send(*cls.pipeline("SET", batch))
                connection.finish()
            if connection.rejected:
                raise RequestError(f"{address} has rejected {connection.rejected} of {len(keys)} writes")

    @classmethod
    def pipeline(cls, command: str, keys: list[str]) -> tuple[bytes, int]:
        """Encode a GET or SET of each key, or one MSET. Return that, and the number of replies."""
        if command == "GET":
            return b"".join(encode("GET", key) for key in keys), len(keys)
        if command == "MSET":
            writes = [encode("MSET", *(it for key in keys for it in (key, VALUE)))]
        else:
            writes = [encode("SET", key, VALUE) for key in keys]
        return b"".join(writes) + cls.AFTER_SET, len(writes) + bool(cls.AFTER_SET)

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
    """A gRPC connection to etcd. Its JSON gateway would add a hop to every request."""

    def __init__(self, address: str) -> None:
        """Connect."""
        super().__init__(address)
        self._codec = GrpcCodec()
        self._flush()

    def get(self, key: str) -> None:
        """Send a linearizable read."""
        self._codec.request(b"/etcdserverpb.KV/Range", field(1, key.encode()))
        self._flush()

    def set(self, key: str) -> None:
        """Send a put."""
        self._codec.request(b"/etcdserverpb.KV/Put", field(1, key.encode()) + field(2, VALUE.encode()))
        self._flush()

    def receive(self) -> bool:
        """Handle the frames that have arrived. Raises RequestError if the call fails."""
        response = self._codec.receive(self._read())
        self._flush()
        return response is not None

    def _flush(self) -> None:
        if self._codec.output:
            self._socket.sendall(self._codec.output)
            self._codec.output = b""
