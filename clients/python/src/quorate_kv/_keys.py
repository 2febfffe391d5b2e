"""Paginated key listing. This module does no I/O."""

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
"""The default timeout per page. It is long because a page can be slow when nodes have many keys."""


class ListedKey(bytes):
    """A key from a listing: `bytes` with the `version` of its value, which can be passed as `if_match`."""

    version: str

    def __new__(cls, key: bytes = b"", version: str = "") -> Self:
        """Create a listed key from its bytes and version."""
        self = super().__new__(cls, key)
        self.version = version
        return self


class Pages:
    """The pagination state of one key listing."""

    def __init__(self, prefix: str | bytes, *, strict: bool, timeout: float | None, client_timeout: float) -> None:
        """Start the listing at the first key."""
        check_flag("strict", strict)
        check_seconds("timeout", timeout)
        raw = to_bytes("prefix", prefix)
        self._target = f"/keys?prefix={quote(raw, safe='')}&strict={str(bool(strict)).lower()}"
        self._timeout = timeout or max(client_timeout, _PAGE_TIMEOUT_S)
        self._after: bytes | None = None
        self.is_over = False

    def call(self) -> Call:
        """Return the request for the next page."""
        after = "" if self._after is None else f"&after={quote(self._after, safe='')}"
        return Call("GET", (self._target + after).encode(), self._timeout)

    def read(self, answer: Answer) -> list[ListedKey]:
        """Parse a page, advance the cursor and return the page's keys."""
        try:
            page = json.loads(answer.body)
            keys = [ListedKey(key_field(listed, "key") or b"", listed["version"]) for listed in page["keys"]]
            self._after = key_field(page, "next")
        except (ValueError, KeyError, TypeError) as error:
            raise BadAnswerError("the answer is no list of keys") from error
        self.is_over = self._after is None
        return keys


def key_field(fields: dict[str, Any], name: str) -> bytes | None:
    """Return the key in the field `name`, or in its `_base64` variant; `None` if both are missing."""
    if name in fields:
        return str(fields[name]).encode()
    encoded = fields.get(f"{name}_base64")
    return None if encoded is None else base64.b64decode(encoded)
