"""Client for Quorate, a leaderless replicated key-value store.

>>> from quorate_kv import Client
>>> with Client(["127.0.0.1:9001", "127.0.0.1:9002", "127.0.0.1:9003"]) as store:  # doctest: +SKIP
...     store.put("cat", "meow")
...     print(store.get("cat"))
b'meow'

`AsyncClient` has the same calls for asyncio. A call that fails raises a `QuorateError`; its type says what happened.
"""

from quorate_kv._aio import AsyncClient
from quorate_kv._answer import Value, Written
from quorate_kv._changes import WatchEvent
from quorate_kv._client import Client
from quorate_kv._counter import Counter
from quorate_kv._errors import (
    BadAnswerError,
    ConditionError,
    GoneError,
    IndeterminateError,
    LackingError,
    LargeCollectionError,
    LockLostError,
    OutOfBoundsError,
    QuorateError,
    RefusedError,
    TooManySiblingsError,
    UnavailableError,
)
from quorate_kv._items import Item, ItemResult
from quorate_kv._keys import ListedKey
from quorate_kv._lock import AsyncLock, Lock
from quorate_kv._request import Consistency, Replicas
from quorate_kv._siblings import Siblings
from quorate_kv._transaction import AsyncTransaction, Transaction
from quorate_kv._watch import AsyncWatch, Watch

__version__ = "0.1.6"

__all__ = [
    "AsyncClient",
    "AsyncLock",
    "AsyncTransaction",
    "AsyncWatch",
    "BadAnswerError",
    "Client",
    "ConditionError",
    "Consistency",
    "Counter",
    "GoneError",
    "IndeterminateError",
    "Item",
    "ItemResult",
    "LackingError",
    "LargeCollectionError",
    "ListedKey",
    "Lock",
    "LockLostError",
    "OutOfBoundsError",
    "QuorateError",
    "RefusedError",
    "Replicas",
    "Siblings",
    "TooManySiblingsError",
    "Transaction",
    "UnavailableError",
    "Value",
    "Watch",
    "WatchEvent",
    "Written",
]
