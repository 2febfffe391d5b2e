"""Forward TCP connections between ports of 127.0.0.1. Stopping this process partitions the nodes that use it.

Usage: relay.py FROM:TO...; it prints a line once it listens, and runs until it is killed.
"""

from __future__ import annotations

import asyncio
import sys
from contextlib import closing, suppress
from functools import partial

HOST = "127.0.0.1"
BUFFER_BYTES = 64 << 10


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy one direction of a connection until it ends."""
    with closing(writer), suppress(OSError):
        while data := await reader.read(BUFFER_BYTES):
            writer.write(data)
            await writer.drain()


async def forward(port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Connect an accepted connection to `port`."""
    with closing(writer), suppress(OSError):
        far_reader, far_writer = await asyncio.open_connection(HOST, port)
        await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))


async def main(pairs: list[str]) -> None:
    """Listen on the first port of each pair."""
    servers = []
    for pair in pairs:
        source, target = map(int, pair.split(":"))
        servers.append(await asyncio.start_server(partial(forward, target), HOST, source))
    sys.stdout.write("listening\n")
    sys.stdout.flush()
    await asyncio.gather(*(server.serve_forever() for server in servers))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
