"""Find out which states the data directories of a cluster contain. It follows docs/format.md, and runs no node."""

from __future__ import annotations

import struct
import time
import zlib
from collections import Counter
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

SEGMENT_HEADER_BYTES = 512
FRAME_HEADER = struct.Struct("<IB3xQII")
RECORD_FRAME = 1
STATE_FRAME = 3
PROMISE_FRAME = 4
HINT_FRAME = 1

# The upper 16 bits of the expiry field tell the kinds of records apart.
LOCKED = (0x9400, 0xB400)
JOURNAL_WITH_WRITES = 0x8300
SIBLING_SET = 0xC000
TOMBSTONES = (0xB000, 0xE000)
STRIPPED = 0x8800
HAS_ATTRIBUTES = 0x8000

INTERNAL = b"\xffquorate/"
PAGE_KEY_SLASHES = 4


class Version(NamedTuple):
    """A version, with its fields in the order of comparison."""

    timestamp: int
    node: bytes
    incarnation: int


class Cursor:
    """Reads little-endian fields."""

    def __init__(self, data: bytes) -> None:
        """Start at the first byte."""
        self.rest = data

    def take(self, count: int) -> bytes:
        """Read a number of bytes."""
        assert count <= len(self.rest), "a field is truncated"
        taken = self.rest[:count]
        self.rest = self.rest[count:]
        return taken

    def number(self, size: int) -> int:
        """Read an unsigned integer of `size` bytes."""
        return int.from_bytes(self.take(size), "little")

    def sized(self, size: int) -> bytes:
        """Read the bytes that follow a length of `size` bytes."""
        return self.take(self.number(size))

    def version(self) -> Version:
        """Read a version without its total length."""
        timestamp = self.number(8)
        incarnation = self.number(8)
        return Version(timestamp, self.sized(1), incarnation)

    def record(self) -> Record:
        """Read a record with its key."""
        version = self.version()
        key = self.sized(2)
        expiry = self.number(8) if self.number(1) else 0
        value = self.sized(4) if self.number(1) else None
        return Record(version, key, expiry >> 48, expiry & (2**48 - 1), value)


@dataclass(frozen=True)
class Record:
    """A stored record. Its value includes any attributes."""

    version: Version
    key: bytes
    kind: int
    expires_ms: int
    value: bytes | None

    def is_tombstone(self) -> bool:
        """Tell whether this is a stored delete."""
        return self.value is None or self.kind in TOMBSTONES

    def contents(self) -> tuple[bytes, bytes]:
        """Return the media type, and what follows the attributes."""
        cursor = Cursor(self.value or b"")
        flags = cursor.number(1) if self.kind & HAS_ATTRIBUTES else 0
        if flags & 1:
            cursor.sized(1)
        while flags & 2 and cursor.sized(1):
            pass
        media_type = cursor.sized(1) if flags & 4 else b""
        return media_type, cursor.rest

    def sibling_count(self) -> int:
        """Count the values of a sibling set."""
        cursor = Cursor(self.contents()[1])
        cursor.sized(1)  # the base
        while cursor.sized(1):  # the latest dots
            pass
        count = 0
        while cursor.rest:
            cursor.sized(1)
            if cursor.number(1):
                cursor.number(8)
            cursor.sized(4)
            count += 1
        return count

    def journal_writes(self) -> Iterator[tuple[bytes, Record]]:
        """Yield the encoded version of the lock, and the new record, for each write of a journal."""
        cursor = Cursor(self.contents()[1])
        cursor.take(3 * 8)
        while cursor.rest:
            lock = cursor.sized(1)
            yield lock, Cursor(cursor.sized(4)).record()

    def lock(self) -> bytes | None:
        """Return the encoded version of the lock, if there is one."""
        return Cursor(self.contents()[1]).sized(1) if self.kind in LOCKED else None


class Directory:
    """What a node finds in its data directory, or in its backup."""

    def __init__(self, path: Path) -> None:
        """Read the store's log and the hint log."""
        self.path = path
        self.records: dict[bytes, Record] = {}
        self.promises: dict[bytes, Version] = {}
        self.purge_horizon = 0
        self.required_hints: dict[tuple[bytes, bytes], Record] = {}
        self._offsets: dict[Path, int] = {}
        self.catch_up()

    def _new_frames(self, log: str) -> Iterator[tuple[int, bytes]]:
        """Yield the kind and payload of each intact frame that has not been read yet."""
        for segment in sorted(self.path.glob(f"{log}/*.qlog")):
            seed = int(segment.stem, 16) & 0xFFFFFFFF
            with segment.open("rb") as file:
                file.seek(self._offsets.get(segment, SEGMENT_HEADER_BYTES))
                while len(header := file.read(FRAME_HEADER.size)) == FRAME_HEADER.size:
                    length, kind, _, payload_crc, header_crc = FRAME_HEADER.unpack(header)
                    if kind == 0 or zlib.crc32(header[:-4], seed) != header_crc:
                        break
                    payload = file.read(length + -length % 8)[:length]
                    if zlib.crc32(payload, seed) != payload_crc:
                        break
                    self._offsets[segment] = file.tell()
                    yield kind, payload

    def catch_up(self) -> None:
        """Read what the node has appended since the last call."""
        for kind, payload in self._new_frames("log"):
            cursor = Cursor(payload)
            if kind == RECORD_FRAME:
                record = cursor.record()
                if record.version >= self.records.get(record.key, record).version:
                    self.records[record.key] = record
            elif kind == STATE_FRAME:
                cursor.number(8)
                self.purge_horizon = max(self.purge_horizon, cursor.number(8))
            elif kind == PROMISE_FRAME:
                version = Cursor(cursor.sized(1)).version()
                self.promises[cursor.rest] = max(version, self.promises.get(cursor.rest, version))

        for kind, payload in self._new_frames("hints"):
            cursor = Cursor(payload)
            cursor.number(8)
            is_required = cursor.number(1)
            target = cursor.sized(1)
            record = cursor.record()
            if record.version < self.required_hints.get((target, record.key), record).version:
                continue
            if kind == HINT_FRAME and is_required:
                self.required_hints[target, record.key] = record
            else:
                self.required_hints.pop((target, record.key), None)

    def lacks(self, key: bytes, version: Version) -> bool:
        """Tell whether the store has only older records of the key, or none."""
        return key not in self.records or self.records[key].version < version

    def states_of(self, record: Record) -> Iterator[str]:
        """Yield the states of which a current record is an example."""
        is_above_horizon = record.version.timestamp >= self.purge_horizon
        if record.is_tombstone():
            yield "tombstones" if is_above_horizon else "purged tombstones"
        elif record.kind in LOCKED:
            yield "locks"
        elif record.kind == SIBLING_SET:
            if record.sibling_count() > 1:
                yield "siblings"
        elif record.key.startswith(INTERNAL + b"idempotency/"):
            yield "idempotency markers"
        elif record.key.startswith(INTERNAL + b"tree/") and record.key.count(b"/") == PAGE_KEY_SLASHES:
            yield "pages"
        elif record.contents()[0] == b"application/vnd.quorate.stream":
            yield "streams"
        elif record.key.startswith(b"quorate-import/"):
            yield "import marked as unfinished" if record.key.endswith(b"/last-change") else "import ledger"
        elif is_above_horizon and record.kind != STRIPPED and 0 < record.expires_ms < time.time() * 1000:
            yield "expired values"


def committed_writes(directories: list[Directory]) -> Iterator[tuple[bytes, Record]]:
    """Yield the lock and the record of each write in a journal that a majority has. Every node must be an owner."""
    copies = Counter(
        record
        for directory in directories
        for record in directory.records.values()
        if record.kind == JOURNAL_WITH_WRITES
    )
    for journal, count in copies.items():
        if count > len(directories) // 2:
            yield from journal.journal_writes()


def stored_states(directories: list[Directory]) -> set[str]:
    """Name the states that the directories of one cluster contain."""
    states: set[str] = set()
    for directory in directories:
        if any(directory.path.glob("snapshot/*.qsnap")):
            states.add("snapshots")
        for record in directory.records.values():
            states.update(directory.states_of(record))
        if any(directory.lacks(key, version) for key, version in directory.promises.items()):
            states.add("open promises")
        for (target, key), hint in directory.required_hints.items():
            # Otherwise repair would hide the loss of the hint.
            if all(other.lacks(key, hint.version) for other in directories):
                states.add("pending writes" if target == b"-pending-writes" else "required hints")
    for lock, write in committed_writes(directories):
        replicas = [directory.records.get(write.key) for directory in directories]
        if all(replica and replica.lock() == lock for replica in replicas):
            states.add("unapplied journal")
    return states
