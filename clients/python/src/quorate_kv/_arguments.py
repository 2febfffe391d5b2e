"""Argument validation, so that a value of the wrong type is never silently converted into a valid request."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass
from numbers import Integral, Real
from typing import SupportsBytes

_ADDRESS = re.compile(
    r"(?:(?P<scheme>https?)://)?(?P<host>[\w.-]+|\[[0-9a-f:.]+(?:%[\w.-]+)?\])(?::(?P<port>[0-9]+))?/?", re.IGNORECASE
)
_MAX_PORT = 65535


def check_type(name: str, value: object, *kinds: type) -> None:
    """Raise `TypeError` unless the value is `None` or has one of the types. A `bool` does not count as a number."""
    if value is not None and (not isinstance(value, kinds) or (isinstance(value, bool) and bool not in kinds)):
        expected = " or ".join(kind.__name__ for kind in kinds)
        raise TypeError(f"{name} must be {expected}, not {type(value).__name__}")


def check_flag(name: str, value: object) -> None:
    """Raise `TypeError` for non-boolean values such as the string `"false"`, which is truthy."""
    if value not in (0, 1):
        check_type(name, value, bool)


def check_seconds(name: str, value: float | None) -> None:
    """Raise `TypeError` or `ValueError` unless the value is `None` or a number of seconds."""
    if isinstance(value, bool) or not isinstance(value, Real | None):
        raise TypeError(f"{name} must be a number of seconds, not {type(value).__name__}")
    if value is not None and math.isnan(value):
        raise ValueError(f"{name} must be a number of seconds, not NaN")


def to_bytes(name: str, value: object) -> bytes:
    """Encode text as UTF-8, and copy bytes. Rejects numbers and lists: `bytes(5)` is five zero bytes."""
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, bytes | bytearray | memoryview | SupportsBytes):
        return bytes(value)
    raise TypeError(f"{name} must be str or bytes, not {type(value).__name__}")


def to_int(name: str, value: object) -> int:
    """Convert an integer of any type. A `bool` does not count as one."""
    if isinstance(value, bool) or not isinstance(value, Integral):
        raise TypeError(f"{name} must be int, not {type(value).__name__}")
    return int(value)


def header_value(name: str, value: str) -> str:
    """Strip surrounding whitespace, and check the rest. Errors do not contain the value, which may be a token."""
    check_type(name, value, str)
    value = value.strip()
    if not (value.isascii() and value.isprintable()):
        raise ValueError(f"{name} must consist of printable ASCII characters")
    return value


@dataclass(frozen=True)
class Address:
    """The host and the port of a node. An IPv6 host has no brackets."""

    host: str
    port: int

    @staticmethod
    def parse(node: str, scheme: str) -> Address:
        """Parse `host:port`, or a URL without a path whose scheme is the one that the client uses."""
        check_type("an address", node, str)
        match = _ADDRESS.fullmatch(node)
        if not match or not (match["port"] or match["scheme"]) or int(match["port"] or 0) > _MAX_PORT:
            raise ValueError(f"{node!r} is no address like 127.0.0.1:9001 or http://127.0.0.1:9001")
        if (match["scheme"] or scheme).lower() != scheme:
            raise ValueError(f"{node!r}: https:// requires the argument tls, and http:// cannot be used with it")
        port = int(match["port"] or (443 if scheme == "https" else 80))
        return Address(match["host"].strip("[]").encode("idna").decode(), port)

    def __str__(self) -> str:
        """Format the address as in a `Host` header."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"
