"""The load `copies` of the memory measurement: copies and unions of large values, and slow readers."""

from __future__ import annotations

import itertools
import random
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from bulk_client import REJECTION_CODES, BulkClient, Outcomes, Ports, Stream, command
from memory_loads import KIB, MIB, PATIENCE_SECONDS, SETS, VALUE_BYTES, value

if TYPE_CHECKING:
    from collections.abc import Iterator

BACKOFF_SECONDS = 0.1
STORE_ATTEMPTS = 20
# The number of stored keys of each kind. Clients overwrite keys of their own, so the live data does not grow.
SOURCES = 4
# Slow readers join one by one during a wave. At its end, all but this part of them disconnect.
WAVE_SECONDS, STEADY_PART = 30, 0.15
# A reader has one of these speeds. The node may disconnect the slowest ones.
READ_BYTES_PER_SECOND = (32 * KIB, 128 * KIB, 256 * KIB, MIB, 4 * MIB)
READ_PAUSE_SECONDS = 0.25
RECEIVE_BUFFER_BYTES = 256 * KIB


@dataclass(frozen=True)
class CopyLoad:
    """The sizes of the load. The clients and readers are spread over the nodes."""

    clients: int
    slow_readers: int
    element_bytes: int

    @property
    def elements(self) -> int:
        """The length of the longest collection that `COPY` accepts."""
        return max(2, (VALUE_BYTES - MIB) // self.element_bytes)

    def element(self, number: int) -> bytes:
        """Return an element that differs from those with other numbers. It leaves room for the name of a field."""
        return b"%08d" % number + value(self.element_bytes - 16)

    def store(self, ports: Ports) -> None:
        """Store the keys that the load reads. Raises OSError if the nodes do not accept them."""
        with closing(BulkClient(ports, 2 * PATIENCE_SECONDS)) as client:
            SETS.store(client)
            if errors := client.outcomes.errors():
                raise OSError(dict(errors))
            for source in range(SOURCES):
                writes = [command(f"SET string:{source}", value(self.elements * self.element_bytes))]
                writes += [command(f"HSET hash:{source} {it}", self.element(it)) for it in range(self.elements)]
                members = range(source * self.elements, source * self.elements + self.elements // 2)
                writes += [command(f"SADD set:{source}", self.element(it)) for it in members]
                for write in writes:
                    if not any(client.redis(write) for _ in range(STORE_ATTEMPTS)):
                        raise OSError(dict(client.outcomes.errors()))


class SlowStream(Stream):
    """A connection that pauses while it discards a reply."""

    def __init__(self, port: int, bytes_per_second: int, stopped: threading.Event, end: float) -> None:
        """Connect. Reads raise InterruptedError once the load has stopped, or after the time `end`."""
        super().__init__(port, PATIENCE_SECONDS)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        self._step_bytes, self._stopped, self._end = int(bytes_per_second * READ_PAUSE_SECONDS), stopped, end

    def _skip(self, count: int) -> None:
        for start in range(0, count, self._step_bytes):
            step_bytes = min(self._step_bytes, count - start)
            if self._stopped.wait(READ_PAUSE_SECONDS * step_bytes / self._step_bytes) or time.monotonic() > self._end:
                raise InterruptedError
            super()._skip(step_bytes)


def _write(load: CopyLoad, number: int, ports: Ports, stopped: threading.Event) -> dict[str, Outcomes]:
    """Send writes without a pause, and return their outcomes by command."""
    choices = random.Random(number)  # noqa: S311 - not for secrets
    results: dict[str, Outcomes] = {}
    with closing(BulkClient(ports, PATIENCE_SECONDS)) as client:
        while not stopped.is_set():
            first, second = choices.sample(range(SOURCES), 2)
            field = choices.randrange(load.elements)
            line = choices.choice(
                [
                    f"COPY string:{first} copy:{number} REPLACE",
                    f"COPY hash:{first} copy:{number} REPLACE",
                    f"SUNIONSTORE union:{number} set:{first} set:{second}",
                    f"SUNIONSTORE union:{number} {SETS.key(number)} {SETS.key(number + 1 + first)}",
                    f"HSET hash:{first} {field}",
                    f"HSET own:{number} {field}",
                ]
            )
            arguments = [load.element(choices.randrange(10**8))] if line.startswith("HSET") else []
            client.outcomes = results.setdefault(line.split()[0], Outcomes())
            try:
                has_succeeded = client.redis(command(line, *arguments))
            except OSError as error:
                has_succeeded = client.outcomes.record(f"client: {error!r}")
            if not has_succeeded:
                stopped.wait(BACKOFF_SECONDS)
    return results


def _read_slowly(load: CopyLoad, number: int, ports: Ports, stopped: threading.Event) -> dict[str, Outcomes]:
    """Read whole values during this reader's part of each wave."""
    choices = random.Random(number)  # noqa: S311 - not for secrets
    outcomes, start = Outcomes(), time.monotonic()
    delay = WAVE_SECONDS * max(0, number / load.slow_readers - STEADY_PART)
    for wave in itertools.count():
        if stopped.wait(start + wave * WAVE_SECONDS + delay - time.monotonic()):
            break
        end = start + (wave + 1) * WAVE_SECONDS if delay else float("inf")
        while time.monotonic() < end and not stopped.wait(BACKOFF_SECONDS):
            read = choices.choice(["GET string:{}", "HGETALL hash:{}", "SMEMBERS set:{}", "HGET hash:{} 0"])
            try:
                with (
                    closing(SlowStream(ports.redis, choices.choice(READ_BYTES_PER_SECOND), stopped, end)) as stream,
                    suppress(InterruptedError),
                ):
                    stream.send(command(read.format(choices.randrange(SOURCES))))
                    error = stream.skip_reply()
                    outcomes.record(error, is_rejection=(error or "").startswith(REJECTION_CODES))
            except OSError as failure:
                outcomes.record(f"client: {failure!r}")
    return {"slow reads": outcomes}


@contextmanager
def copy_load(load: CopyLoad, nodes: list[Ports]) -> Iterator[dict[str, Outcomes]]:
    """Run all clients. Their outcomes, by the kind of request, are there once the context has ended."""
    stopped, results = threading.Event(), dict[str, Outcomes]()
    clients = [(_write, it) for it in range(load.clients)] + [(_read_slowly, it) for it in range(load.slow_readers)]
    with ThreadPoolExecutor(len(clients)) as pool:
        tasks = [pool.submit(run, load, number, nodes[number % len(nodes)], stopped) for run, number in clients]
        try:
            yield results
        finally:
            stopped.set()
    for task in tasks:
        for name, outcomes in task.result().items():
            results.setdefault(name, Outcomes()).add(outcomes)
