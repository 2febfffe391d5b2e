"""Clients that record when each write began and was acknowledged, and the check of a restored second against that."""

from __future__ import annotations

import itertools
import json
import math
import random
import time
from base64 import b64encode
from contextlib import closing
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import TYPE_CHECKING

from banks import OPENING_BALANCE

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

ACCOUNTS = [f"account/{number}" for number in range(20)]
TIMEOUT_SECONDS = 5
DELETED_SHARE = 0.2
RANDOM = random.Random()  # noqa: S311 - not for secrets


@dataclass
class Request:
    """The Unix times of a request. One that has failed may take effect at any later time."""

    began: float = math.inf
    acknowledged: float = math.inf


@dataclass
class Write:
    """A key that is written once, and deleted at most once."""

    value: str
    put: Request
    delete: Request


class TimedWrites:
    """Transfers and plain writes. Each transfer also writes a receipt, so the receipts determine all balances."""

    def __init__(self, addresses: Sequence[str]) -> None:
        """Send each request to a random one of these nodes. The caller may add more."""
        self.writes: dict[str, Write] = {}
        self._addresses = addresses
        self._numbers = itertools.count()
        self._deletable: list[str] = []

    def open_accounts(self) -> bool:
        """Give each account the opening balance, and return whether that was acknowledged."""
        items = [_put_item(account, str(OPENING_BALANCE)) for account in ACCOUNTS]
        return self._send(Request(), "POST", "/transaction", json.dumps({"items": items}))

    def transfer(self) -> None:
        """Move money between two accounts."""
        (source, target), amount = RANDOM.sample(ACCOUNTS, 2), RANDOM.randint(1, 100)
        key, receipt = f"receipt/{next(self._numbers)}", f"{source} {target} {amount}"
        adds = [{"op": "add", "key": source, "by": -amount}, {"op": "add", "key": target, "by": amount}]
        self.writes[key] = write = Write(receipt, Request(), Request())
        self._send(write.put, "POST", "/transaction", json.dumps({"items": [*adds, _put_item(key, receipt)]}))

    def write(self) -> None:
        """Write a new key, or delete an earlier one."""
        if RANDOM.random() < DELETED_SHARE and (key := self._take_deletable()):
            self._send(self.writes[key].delete, "DELETE", f"/kv/{key}", "")
            return
        key = f"plain/{next(self._numbers)}"
        self.writes[key] = write = Write(f"value of {key}", Request(), Request())
        if self._send(write.put, "PUT", f"/kv/{key}", write.value):
            self._deletable.append(key)

    def mistakes(self, second: int, state: Mapping[str, str]) -> dict[str, list[str]]:
        """Compare a state with the requests at the start of this second. Return the wrong keys, by kind of mistake."""
        balances = dict.fromkeys(ACCOUNTS, OPENING_BALANCE)
        present = {key: write for key, write in self.writes.items() if key in state}
        for key, write in present.items():
            if key.startswith("receipt/"):
                source, target, amount = write.value.split()
                balances[source] -= int(amount)
                balances[target] += int(amount)
        total = sum(int(state.get(account, 0)) for account in ACCOUNTS)
        kinds = {
            "wrong total": [str(total)] if total != len(ACCOUNTS) * OPENING_BALANCE else [],
            "wrong balance": [account for account in ACCOUNTS if state.get(account) != str(balances[account])],
            "missing": [
                key
                for key, write in self.writes.items()
                if key not in state and write.put.acknowledged < second <= write.delete.began
            ],
            "not deleted": [key for key, write in present.items() if write.delete.acknowledged < second],
            "written later": [key for key, write in present.items() if write.put.began >= second],
            "wrong value": [key for key, write in present.items() if state[key] != write.value],
            "never written": [key for key in state if key not in present and key not in balances],
        }
        return {kind: keys for kind, keys in kinds.items() if keys}

    def _take_deletable(self) -> str | None:
        try:
            return self._deletable.pop(RANDOM.randrange(len(self._deletable) + 1))
        except IndexError:
            return None

    def _send(self, request: Request, method: str, path: str, body: str) -> bool:
        request.began = time.time()
        try:
            with closing(HTTPConnection(RANDOM.choice(self._addresses), timeout=TIMEOUT_SECONDS)) as connection:
                connection.request(method, path, body)
                status = connection.getresponse().status
        except (OSError, HTTPException):
            return False
        if status < HTTPStatus.MULTIPLE_CHOICES:
            request.acknowledged = time.time()
        return request.acknowledged < math.inf


def _put_item(key: str, value: str) -> dict[str, str]:
    return {"op": "put", "key": key, "value": b64encode(value.encode()).decode()}
