"""A stand-in for a node, with a fixed response."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from typing_extensions import Self

RECEIPT = "Quorate-Version: 1-n1.1\r\nQuorate-Receipt: w=2/3 acks=n1,n2 quorum=strict\r\n"


def answer(status: int, body: str = "", headers: str = "") -> bytes:
    """Write out an answer."""
    return f"HTTP/1.1 {status} X\r\nContent-Length: {len(body)}\r\n{headers}\r\n{body}".encode()


DONE = answer(204, headers=RECEIPT).replace(b"Content-Length: 0\r\n", b"")
FOUND = answer(200, "meow", RECEIPT)
HANG_UP = b""
SILENCE = None
END = b"<end>"


class Stand:
    """Stands in for a node: reads each request whole, counts it, and says the same every time."""

    def __init__(self, says: bytes | None, *, seconds_per_byte: float = 0) -> None:
        """Listen on a free port."""
        self._seconds_per_byte = seconds_per_byte
        self.requests = 0
        self.head = b""
        self.says = says
        self.script: list[bytes] = []
        """Responses that are used first, one for each request. `END` after one closes its connection."""
        self.heads: list[bytes] = []
        self.connections: list[socket.socket] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.addr = f"127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self.connections.append(client)
                threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client.makefile("rb") as stream:
            while head := stream.readline():
                length = 0
                while (line := stream.readline()) != b"\r\n":
                    head += line.lower()
                    if line.lower().startswith(b"content-length:"):
                        length = int(line.split(b":")[1])
                stream.read(length)
                self.head = head
                self.requests += 1
                self.heads.append(head)
                if self.script:
                    response = self.script.pop(0)
                    client.sendall(response.removesuffix(END))
                    if response.endswith(END):
                        break
                    continue
                if self.says is SILENCE:
                    continue
                if self.says == HANG_UP:
                    break
                self._send(client, self.says)
            client.shutdown(socket.SHUT_RDWR)

    def _send(self, client: socket.socket, response: bytes) -> None:
        step = 1 if self._seconds_per_byte else len(response)
        for start in range(0, len(response), step):
            client.sendall(response[start : start + step])
            time.sleep(self._seconds_per_byte)

    def __enter__(self) -> Self:
        """Begin."""
        return self

    def __exit__(self, *_: object) -> None:
        """End all connections."""
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        for it in [self._listener, *self.connections]:
            it.close()
