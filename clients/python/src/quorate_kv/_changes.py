"""The events of a watch, and the delivered versions that decide whether an event is news. This module does no I/O."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from datetime import datetime  # noqa: TC003 - `typing.get_type_hints` needs it at run time
from typing import Literal, NamedTuple

from quorate_kv._answer import to_datetime
from quorate_kv._errors import BadAnswerError
from quorate_kv._keys import ListedKey, key_field

GENERATION_KEYS = 50_000
"""The number of keys in each of the two generations of recent changes."""
_EXPIRY_MARGIN_MS = 60_000
"""How long an expired key stays in the table of existing keys. It allows for clock skew."""

_VERSION = re.compile(r"([0-9a-f]{16})-([A-Za-z0-9._-]+)\.([0-9a-f]{1,16})")

# These order the events of one version. If the version of a vanished key shows up again, a listing had only missed it.
_VANISHED, _PUT, _DELETED = range(3)


@dataclass(frozen=True, kw_only=True)
class WatchEvent:
    """An event of a watch. Ignore kinds that you do not know: later versions may add some."""

    kind: Literal["put", "deleted", "synced", "progress", "retrying"]
    """What has happened.

    - `put`: `key` has a new value, or a listing has found it.
    - `deleted`: `key` was deleted. It may not have had a value before.
    - `synced`: a listing is complete.
    - `progress`: a keep-alive, about every 5 seconds, which advances the position.
    - `retrying`: an attempt to reconnect or to list has failed because of `detail`. The watch will try again.
    """
    key: bytes = b""
    version: str | None = None
    """The version of the put or delete. `None` if the key was missing from a repeated listing."""
    expires: datetime | None = None
    """When the value expires. No event is sent at that time. Always `None` for a listed key."""
    detail: str = ""


class _Rank(NamedTuple):
    """The place of an event in the history of its key. The text of a version does not sort correctly."""

    timestamp: int
    node: str
    incarnation: int
    kind: int
    version: str

    @staticmethod
    def of(version: str, kind: int, order: str | None = None) -> _Rank:
        """Rank an event by its `order`, which it has if its value was stored again, or else by its version."""
        match = _VERSION.fullmatch(version if order is None else order)
        if not match or not _VERSION.fullmatch(version):
            raise BadAnswerError("the response has an invalid version")
        return _Rank(int(match[1], 16), match[2], int(match[3], 16), kind, version)


class Versions:
    """The last delivered version of recently changed keys, and optionally of all existing keys."""

    def __init__(self, *, tracks_existing: bool) -> None:
        """Start with no keys."""
        self._recent: dict[bytes, _Rank] = {}
        self._older: dict[bytes, _Rank] = {}
        self._tracks_existing = tracks_existing
        self._existing: dict[bytes, tuple[_Rank, int | None]] = {}
        self._unlisted: set[bytes] = set()

    def changed(self, data: str) -> WatchEvent | None:
        """Return the event for the JSON of a change, unless the change is a duplicate or outdated."""
        try:
            fields = json.loads(data)
            key, version, is_deleted = key_field(fields, "key"), fields["version"], fields["deleted"]
            rank = _Rank.of(version, _DELETED if is_deleted else _PUT, fields.get("order"))
            expires_ms, has_siblings = fields.get("expires_ms"), fields.get("siblings") is True
            expires = to_datetime(expires_ms)
        except (ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError) as error:
            raise BadAnswerError("an event is not a valid change") from error
        if not key or not isinstance(is_deleted, bool):
            raise BadAnswerError("an event is not a valid change")
        delivered = self._existing[key][0] if key in self._existing else self._recent.get(key, self._older.get(key))
        # Merging changes a key with siblings without changing its order or its newest value.
        if delivered is not None and (delivered[:3] > rank[:3] if has_siblings else delivered >= rank):
            return None
        if is_deleted:
            self._existing.pop(key, None)
        elif self._tracks_existing:
            self._existing[key] = (rank, expires_ms)
        self._remember(key, rank)
        if delivered is not None and not has_siblings and (delivered.version, delivered.kind) == (version, rank.kind):
            return None
        return WatchEvent(kind="deleted" if is_deleted else "put", key=key, version=version, expires=expires)

    def start_listing(self) -> None:
        """Consider every key vanished until it is listed."""
        self._unlisted = set(self._existing)

    def listed(self, listed: ListedKey) -> WatchEvent | None:
        """Return the event for a listed key, if it differs. An older version counts: the cluster may be restored."""
        key, rank = bytes(listed), _Rank.of(listed.version, _PUT)
        self._unlisted.discard(key)
        if key in self._existing and self._existing[key][0].version == listed.version:
            return None
        self._existing[key] = (rank, None)
        return WatchEvent(kind="put", key=key, version=listed.version)

    def end_listing(self) -> list[WatchEvent]:
        """Return the events for the keys that a complete listing lacked."""
        vanished = {key: self._existing.pop(key)[0] for key in sorted(self._unlisted)}
        self._unlisted = set()
        for key, rank in vanished.items():
            self._remember(key, rank._replace(kind=_VANISHED))
        return [WatchEvent(kind="deleted", key=key) for key in vanished]

    def _remember(self, key: bytes, rank: _Rank) -> None:
        self._recent[key] = rank
        if len(self._recent) < GENERATION_KEYS:
            return
        self._older, self._recent = self._recent, {}
        # Expiry sends no event, so expired keys would accumulate. The version of a write tells the cluster's time,
        # which the local clock may not.
        cutoff_ms = (rank.timestamp >> 16) - _EXPIRY_MARGIN_MS
        self._existing = {
            key: (known, expires_ms)
            for key, (known, expires_ms) in self._existing.items()
            if expires_ms is None or expires_ms >= cutoff_ms
        }
