"""Forward TCP connections between ports of 127.0.0.1. Stopping this process partitions the nodes that use it.

Usage: relay.py FROM:TO[:ROUND_TRIP_MS]...; it prints a line once it listens, and runs until it is killed.
"""

from __future__ import annotations

import asyncio
import sys
from contextlib import closing, suppress
from functools import partial

HOST = "127.0.0.1"
BUFFER_BYTES = 64 << 10


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay: float) -> None:
    """Copy one direction of a connection until it ends, `delay` seconds late."""
    with closing(writer), suppress(OSError):
        while data := await reader.read(BUFFER_BYTES):
            if delay:
                asyncio.get_running_loop().call_later(delay, write_if_open, writer, data)
            else:
                writer.write(data)
            await writer.drain()
        await asyncio.sleep(delay)


def write_if_open(writer: asyncio.StreamWriter, data: bytes) -> None:
    """Send delayed data, unless the connection has ended meanwhile."""
    if not writer.is_closing():
        writer.write(data)


async def forward(port: int, delay: float, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Connect an accepted connection to `port`."""
    with closing(writer), suppress(OSError):
        far_reader, far_writer = await asyncio.open_connection(HOST, port)
        await asyncio.gather(copy(reader, far_writer, delay), copy(far_reader, writer, delay))


async def main(pairs: list[str]) -> None:
    """Listen on the first port of each pair."""
    servers = []
    for pair in pairs:
        source, target, round_trip_ms, *_ = *map(int, pair.split(":")), 0
        servers.append(await asyncio.start_server(partial(forward, target, round_trip_ms / 2000), HOST, source))
    sys.stdout.write("listening\n")
    sys.stdout.flush()
    await asyncio.gather(*(server.serve_forever() for server in servers))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
