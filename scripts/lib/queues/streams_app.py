"""A consumer group with redis-py. It has the same commands as `celery_app.py`."""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from redis import Redis

CONCURRENCY = int(os.environ["CONCURRENCY"])

store, stream = Redis.from_url(os.environ["REDIS_URL"]), os.environ["QUEUE"]


def send(number: int) -> None:
    """Add one job."""
    store.xadd(stream, {"number": number, "text": "x" * 100})


def consume(name: str) -> None:
    """Print the number of each job, and acknowledge it."""
    while True:
        for _, entries in store.xreadgroup("workers", name, {stream: ">"}, count=10, block=2000) or []:
            for entry, fields in entries:
                os.write(1, fields[b"number"] + b"\n")
                store.xack(stream, "workers", entry)


if sys.argv[1] == "work":
    names = [f"{os.getpid()}-{index}" for index in range(CONCURRENCY)]
    list(ThreadPoolExecutor(len(names)).map(consume, names))
else:
    if not store.exists(stream):
        store.xgroup_create(stream, "workers", mkstream=True)
    start = time.monotonic()
    list(ThreadPoolExecutor(CONCURRENCY).map(send, range(int(sys.argv[2]))))
    sys.stdout.write(f"{time.monotonic() - start}\n")
