"""Runs the job queues of `queues/`, and counts their jobs."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from redis_nodes import wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

DIRECTORY = Path(__file__).parent / "queues"
APPS = {
    "Streams": [sys.executable, str(DIRECTORY / "streams_app.py")],
    "Sidekiq": ["ruby", str(DIRECTORY / "sidekiq_app.rb")],
    "Celery": [sys.executable, str(DIRECTORY / "celery_app.py")],
    "BullMQ": ["node", str(DIRECTORY / "bullmq_app.mjs")],
}
PATIENCE_SECONDS = 900


@dataclass(frozen=True)
class Queue:
    """One queue of an application."""

    app: str
    name: str

    @contextmanager
    def running(
        self, address: str, *arguments: str, concurrency: int = 1, output: int | None = None
    ) -> Iterator[subprocess.Popen[bytes]]:
        """Run the application in a process group of its own, which is killed at the end."""
        variables = {"REDIS_URL": f"redis://{address}", "QUEUE": self.name, "CONCURRENCY": str(concurrency)}
        environment = {**os.environ, **variables, "C_FORCE_ROOT": "1", "PYTHONWARNINGS": "ignore"}
        command = [*APPS[self.app], *arguments]
        with subprocess.Popen(command, env=environment, stdout=output, start_new_session=True) as process:
            try:
                yield process
            finally:
                if process.returncode is None:  # otherwise its pid may belong to another process
                    os.killpg(process.pid, signal.SIGKILL)

    def send(self, address: str, count: int, concurrency: int = 1) -> float:
        """Add the jobs with the numbers below `count`. Return the seconds that it took, without the process's start."""
        with self.running(address, "send", str(count), concurrency=concurrency, output=subprocess.PIPE) as process:
            seconds, _ = process.communicate()
        if process.returncode:
            raise SystemExit(f"{self.app} has failed to send its jobs")
        return float(seconds)

    @contextmanager
    def workers(self, addresses: Sequence[str], concurrency: int) -> Iterator[Workers]:
        """Run one worker process for each address."""
        with ExitStack() as stack:
            output = stack.enter_context(tempfile.NamedTemporaryFile("ab"))
            processes = [
                stack.enter_context(self.running(address, "work", concurrency=concurrency, output=output.fileno()))
                for address in addresses
            ]
            yield Workers(processes, Path(output.name))


@dataclass(frozen=True)
class Workers:
    """Running workers, which append the number of each job to one file."""

    processes: list[subprocess.Popen[bytes]]
    output: Path

    def finished(self) -> Counter[int]:
        """Return how often the jobs of each number have run. Fails if a worker has exited."""
        if any(os.waitid(os.P_PID, it.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) for it in self.processes):
            raise SystemExit("a worker has exited")
        return Counter(map(int, self.output.read_bytes().split(b"\n")[:-1]))

    def last_finished(self) -> float:
        """Return the Unix time at which the latest job ran."""
        return self.output.stat().st_mtime

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Stop the workers' processes for a while."""
        for process in self.processes:
            os.killpg(process.pid, signal.SIGSTOP)
        yield
        for process in self.processes:
            os.killpg(process.pid, signal.SIGCONT)

    def wait_for(self, count: int) -> None:
        """Wait until this many jobs have run."""
        wait_until(f"{count} jobs have run", lambda: self.finished().total() >= count, PATIENCE_SECONDS)
