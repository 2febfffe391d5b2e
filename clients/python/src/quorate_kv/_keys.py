"""Lists of keys, page by page. Nothing here waits or sends."""

from __future__ import annotations

import base64
import json
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from quorate_kv._arguments import check_flag, check_seconds, to_bytes
from quorate_kv._errors import BadAnswerError
from quorate_kv._request import Call

if TYPE_CHECKING:
    from typing_extensions import Self

    from quorate_kv._answer import Answer

_PAGE_TIMEOUT_S = 20.0
"""The default, since a page may take long where nodes have many keys."""


class ListedKey(bytes):
    """A key that has a value: bytes, which also know the version of the value, for `if_match`."""

    version: str

    def __new__(cls, key: bytes = b"", version: str = "") -> Self:
        """Add the version to the key."""
        self = super().__new__(cls, key)
        self.version = version
        return self


class Pages:
    """One list, from the first page to the last."""

    def __init__(self, prefix: str | bytes, *, strict: bool, timeout: float | None, client_timeout: float) -> None:
        """Begin with the first key."""
        check_flag("strict", strict)
        check_seconds("timeout", timeout)
        raw = to_bytes("prefix", prefix)
        self._target = f"/keys?prefix={quote(raw, safe='')}&strict={str(bool(strict)).lower()}"
        self._timeout = timeout or max(client_timeout, _PAGE_TIMEOUT_S)
        self._after: bytes | None = None
        self.is_over = False

    def call(self) -> Call:
        """Ask for the next page."""
        after = "" if self._after is None else f"&after={quote(self._after, safe='')}"
        return Call("GET", (self._target + after).encode(), self._timeout)

    def read(self, answer: Answer) -> list[ListedKey]:
        """Take in a page."""
        try:
            page = json.loads(answer.body)
            keys = [ListedKey(_key(listed, "key") or b"", listed["version"]) for listed in page["keys"]]
            self._after = _key(page, "next")
        except (ValueError, KeyError, TypeError) as error:
            raise BadAnswerError("the answer is no list of keys") from error
        self.is_over = self._after is None
        return keys


def _key(fields: dict[str, Any], name: str) -> bytes | None:
    """Give a key that is there as text, or in base64 if it is none."""
    if name in fields:
        return str(fields[name]).encode()
    encoded = fields.get(f"{name}_base64")
    return None if encoded is None else base64.b64decode(encoded)
