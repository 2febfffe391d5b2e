"""Lets the threads or tasks of one client compete for a lock one at a time."""

from __future__ import annotations

import contextlib
import threading
from collections import deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


class LockQueues:
    """The waiters of one client, by key. Only the first waiter of a key sends requests.

    A waiter leaves its queue when it acquires the lock, not when it releases it. The next one thus learns of the
    release from the cluster, and has no advantage over other clients.
    """

    def __init__(self) -> None:
        """Start without waiters."""
        self._guard = threading.RLock()
        self._queues: dict[bytes, deque[Callable[[], None]]] = {}

    @contextlib.contextmanager
    def joined(self, key: bytes, wake: Callable[[], None]) -> Iterator[None]:
        """Stay in the queue of `key` during the block. `wake` is called once, when this waiter is the first."""
        with self._guard:
            queue = self._queues.setdefault(key, deque())
            queue.append(wake)
            if len(queue) == 1:
                wake()
        try:
            yield
        finally:
            with self._guard:
                was_first = queue[0] is wake
                queue.remove(wake)
                if not queue:
                    del self._queues[key]
                elif was_first:
                    queue[0]()
