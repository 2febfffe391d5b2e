"""The requests and responses of siblings. This module does no I/O."""

from __future__ import annotations

import json
from base64 import b64decode
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import TYPE_CHECKING

from quorate_kv._answer import ANY_BYTES, Value
from quorate_kv._arguments import to_bytes
from quorate_kv._errors import BadAnswerError
from quorate_kv._request import Call, Options, headers_of_write, target

if TYPE_CHECKING:
    from quorate_kv._answer import Answer


@dataclass(frozen=True)
class Siblings:
    """All values of a key."""

    values: list[Value]
    """The values, newest first. The list is empty if the key has no value."""
    context: str
    """The context for a write that replaces exactly these values."""
    receipt: str
    """A summary of which replicas took part, such as `r=2/3 from=n1,n3 quorum=strict`."""


def read_siblings(answer: Answer) -> Siblings:
    """Parse the response to a read with `siblings=true`."""
    context, receipt = answer.header("quorate-context"), answer.header("quorate-receipt")
    if answer.status != HTTPStatus.MULTIPLE_CHOICES:
        value = answer.value()
        return Siblings([] if value is None else [value], context, receipt)
    try:
        siblings = json.loads(answer.body)["siblings"]
        values = [
            Value(
                b64decode(sibling["value"], validate=True),
                sibling["version"],
                receipt,
                sibling.get("content_type", ANY_BYTES),
                expires_ms=sibling.get("expires_ms"),
                sibling_count=len(siblings),
            )
            for sibling in siblings
        ]
    except (ValueError, KeyError, TypeError) as error:
        raise BadAnswerError("the response is not a list of siblings") from error
    return Siblings(values, context, receipt)


@dataclass(frozen=True)
class Merge:
    """The key and the options of one merge."""

    key: str | bytes
    options: Options
    content_type: str | None

    def write(self, old: Siblings, new: str | bytes | None, timeout: float | None, client_timeout: float) -> Call:
        """Return the call that replaces exactly the values in `old` with `new`, or deletes them if that is `None`."""
        path, timeout = target(self.key, replace(self.options, timeout=timeout)), timeout or client_timeout
        if new is None:
            return Call("DELETE", path, timeout, headers=headers_of_write(context=old.context), may_resend=True)
        content_type = self.content_type or (old.values[0].content_type if old.values else None)
        headers = headers_of_write(context=old.context, content_type=content_type)
        return Call("PUT", path, timeout, to_bytes("value", new), headers, may_resend=True)
