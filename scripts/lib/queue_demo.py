"""Kill a node while the workers of each job queue run, and check that every job runs exactly once."""

from __future__ import annotations

import signal
import sys
from collections import Counter

from local_nodes import local_cluster
from measurement import default_binary, size
from queue_apps import Queue

APPS = ["Streams", "Celery", "BullMQ"]
JOBS = size(1_500, 150)


def say(line: str) -> None:
    """Print a line at once."""
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def main() -> None:
    """Run each queue on the same cluster. Its clients use the two nodes that stay up."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with local_cluster(default_binary(), 3, {}) as cluster:
        addresses = {node: f"127.0.0.1:{cluster.unused_port()}" for node in cluster.ids}

        def start(*nodes: str) -> None:
            for node in nodes:
                cluster.start(node, options=["--redis-addr", addresses[node]])
            cluster.wait_until_ready(*cluster.ids)

        start(*cluster.ids)
        for app, victim in zip(APPS, cluster.ids, strict=True):
            queue, others = Queue(app, app), [addresses[node] for node in cluster.ids if node != victim]
            queue.send(addresses[victim], JOBS)
            say(f"{app}: {JOBS} jobs were sent through {victim}; two workers start on the other nodes")
            with queue.workers(others, concurrency=2) as workers:
                workers.wait_for(1)
                cluster.kill(victim)
                say(f"kill -9 {victim}, after {workers.finished().total()} jobs; {JOBS} more are sent")
                queue.send(others[0], JOBS)
                workers.wait_for(2 * JOBS)
                if workers.finished() != Counter(2 * list(range(JOBS))):
                    raise SystemExit(f"a job of {app} was lost or has run twice")
            start(victim)
    say("demo-queues: no worker has failed, and every job has run exactly once")


if __name__ == "__main__":
    main()
