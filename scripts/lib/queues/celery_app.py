"""Celery, unmodified, on the queue `QUEUE` at `REDIS_URL`, with `CONCURRENCY` senders or workers.

`send COUNT` adds jobs, and prints how many seconds that took. `work` prints the number of each job.
"""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from celery import Celery

CONCURRENCY = int(os.environ["CONCURRENCY"])

app = Celery("jobs", broker=os.environ["REDIS_URL"])
app.conf.update(task_default_queue=os.environ["QUEUE"], task_acks_late=True)


@app.task(name="job", ignore_result=True)
def job(number: int, _text: str) -> None:
    """Report that the job has run."""
    os.write(1, b"%d\n" % number)


if sys.argv[1] == "work":
    threads = ["--pool=prefork", f"--concurrency={CONCURRENCY}"]
    app.worker_main(
        ["--quiet", "worker", "--without-mingle", "--without-gossip", *threads, f"--hostname={os.getpid()}"]
    )
else:
    app.finalize()  # otherwise the threads race to set up the task
    start = time.monotonic()
    list(ThreadPoolExecutor(CONCURRENCY).map(lambda it: job.delay(it, "x" * 100), range(int(sys.argv[2]))))
    sys.stdout.write(f"{time.monotonic() - start}\n")
