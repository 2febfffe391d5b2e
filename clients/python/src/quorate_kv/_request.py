"""Construction of HTTP requests."""

from __future__ import annotations

from dataclasses import dataclass, field
from numbers import Integral
from time import time
from typing import Literal, TypeAlias
from urllib.parse import quote, urlencode

from quorate_kv._arguments import check_flag, check_seconds, check_type, header_value, to_bytes
from quorate_kv._errors import RefusedError

Replicas: TypeAlias = int | Literal["one", "quorum", "all"]
"""How many replicas must respond to a read or acknowledge a write."""

Consistency: TypeAlias = Literal["eventual", "local", "plain", "quorum", "atomic"]
"""The consistency mode of a call.

By default, and with `atomic`, a call is linearizable or fails. `quorum` is the same, with majorities as the defaults of
`r` and `w`. With `plain`, a call takes one round trip, can succeed without a majority of the owners, and is not ordered
with atomic ones. With `local`, it waits only for the zone of the node that gets it, and a read sees the writes that
were acknowledged in that zone.
"""

ABSENT = "absent"
"""The `if_match` for a key without a value. It is sent as `If-None-Match: *`."""

IDEMPOTENCY_KEY = "Quorate-Idempotency-Key"

MAX_KEY_BYTES = 1024
_MAX_BODY_BYTES = {"PUT": 8 << 20, "POST": 12 << 20}
"""The limits for a value and for the request body of a transaction. No configuration can raise them."""
MAX_TIMEOUT_S = 60.0
"""The maximum time that a node spends on a request."""
_DISTANT_EXPIRY_S = 315_360_000 - 60
"""How far ahead the parameter `expires_ms` may be: ten years, less a minute for clock skew."""


@dataclass(frozen=True)
class Call:
    """One client call, which may take several HTTP requests if it is retried."""

    method: Literal["GET", "PUT", "DELETE", "POST", "PATCH"]
    target: bytes
    timeout: float
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)
    poll_until: float | None = None
    """For a long poll: the `time.monotonic()` at which the wait ends. Each attempt asks for the time that remains."""
    may_resend: bool = False
    """Whether to retry a write after an unknown outcome."""
    is_cleanup: bool = False
    """Whether the call releases a lock, which must work even if the client was closed first."""
    only_reads: bool = False
    """Whether the call is a transaction without writes."""
    patience: float | None = None
    """If set, the call is retried until its timeout, and first waits this many seconds for each node."""

    def __post_init__(self) -> None:
        """Reject an oversized body. A node would close the connection, which looks like an unknown outcome."""
        limit = _MAX_BODY_BYTES.get(self.method)
        if limit is not None and len(self.body) > limit:
            raise RefusedError(f"413: the body is larger than {limit} bytes", status=413)

    @property
    def is_write(self) -> bool:
        """Whether the call modifies data."""
        return self.method != "GET" and not self.only_reads


@dataclass(frozen=True)
class Options:
    """Per-call options. Any that are not set default to the cluster's configuration."""

    r: Replicas | None = None
    w: Replicas | None = None
    sloppy: bool | None = None
    consistency: Consistency | None = None
    wait_for_owners: bool = False
    timeout: float | None = None
    ttl: float | None = None
    expires_ms: int | None = None
    siblings: bool = False
    """Makes a read return all values. Every write with a context sets it too, so that it fails if a proxy drops the
    header, instead of replacing all values."""

    def __post_init__(self) -> None:
        """Check the types."""
        check_type("r", self.r, Integral, str)
        check_type("w", self.w, Integral, str)
        check_flag("sloppy", self.sloppy)
        check_type("consistency", self.consistency, str)
        check_flag("wait_for_owners", self.wait_for_owners)
        check_seconds("timeout", self.timeout)
        check_seconds("ttl", self.ttl)

    def query(self) -> str:
        """Encode the options that are set as a query string."""
        timeout_ms = None
        if self.timeout is not None:
            # The node reports the owners that lack the write only at its own deadline, so that deadline must come
            # before the client's.
            spent = self.timeout * (0.9 if self.wait_for_owners else 1)
            timeout_ms = max(1, int(min(spent, MAX_TIMEOUT_S) * 1000))
        # Only distant times use the newer parameter, which nodes of earlier releases reject.
        is_distant = self.expires_ms is not None and self.expires_ms / 1000 > time() + _DISTANT_EXPIRY_S
        given = {
            "r": self.r,
            "w": self.w,
            "sloppy": None if self.sloppy is None else str(bool(self.sloppy)).lower(),
            "consistency": self.consistency,
            "timeout_ms": timeout_ms,
            "wait": "owners" if self.wait_for_owners else None,
            "ttl_ms": None if self.ttl is None else round(self.ttl * 1000),
            "copied_expires_ms" if is_distant else "expires_ms": self.expires_ms,
            "siblings": "true" if self.siblings else None,
        }
        return urlencode({name: value for name, value in given.items() if value is not None})


def key_bytes(key: str | bytes) -> bytes:
    """Encode a key, and check its length."""
    raw = to_bytes("key", key)
    if not 1 <= len(raw) <= MAX_KEY_BYTES:
        raise ValueError(f"a key has 1 to {MAX_KEY_BYTES} bytes, not {len(raw)}")
    return raw


def target(key: str | bytes, options: Options) -> bytes:
    """Return the path and query string of a request for a key.

    Proxies normalize `.` and `..` path segments. If a key contains such a segment, its slashes are percent-encoded too.
    """
    raw = key_bytes(key)
    has_dot_segment = any(segment in (b".", b"..") for segment in raw.split(b"/"))
    path = "/kv/" + quote(raw, safe="" if has_dot_segment else "/")
    query = options.query()
    return (f"{path}?{query}" if query else path).encode()


def headers_of_write(
    *, if_absent: bool = False, if_match: str | None = None, content_type: str | None = None, context: str | None = None
) -> dict[str, str]:
    """Return the headers for a write's condition, content type and context."""
    check_flag("if_absent", if_absent)
    headers = {}
    if if_absent or if_match == ABSENT:
        headers["If-None-Match"] = "*"
    if if_match is not None and if_match != ABSENT:
        headers["If-Match"] = tag("if_match", if_match)
    if content_type is not None:
        headers["Content-Type"] = header_value("content_type", content_type)
    if context is not None:
        headers["Quorate-Context"] = header_value("context", context)
    return headers


def tag(name: str, version: str) -> str:
    """Format a version as an HTTP entity tag. `name` is the argument's name, for error messages."""
    version = header_value(name, version)
    return version if version == "*" else f'"{version}"'
