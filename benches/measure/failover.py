"""Compare the pause, the errors and the lost writes of Quorate, etcd and Valkey with Sentinel when a node fails.

Each trial starts three hosts in network namespaces. The host of the leader, the primary or the preferred coordinator is
then killed, paused, or partitioned from the other two while clients can still reach it. Clients are spread over the
nodes that take writes, and move to a surviving node after an error. Needs Linux, and etcd and valkey-server on PATH.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

from failover_stores import Etcd, QuorateIncr, QuorateSet, Store, Valkey
from measurement import IS_SMALL, default_binary, miss_limit, size
from private_network import TOOLS, Host, private_network
from resp import RequestError

SYSTEMS: dict[str, type[Store]] = {
    "quorate-set": QuorateSet,
    "quorate-incr": QuorateIncr,
    "etcd": Etcd,
    "valkey": Valkey,
}
FAULTS = ["kill", "hang", "partition"]
HOSTS = 3
CLIENTS = 6
THINK_SECONDS = 0.01
BACKOFF_SECONDS = 0.1
WARM_UP_SECONDS = 0.5
MIN_FAULT_SECONDS = 2.5
MAX_TRIAL_SECONDS = 60
COLUMNS = [
    "System",
    "Fault",
    "Pause at other nodes, s",
    "Errors at other nodes",
    "Pause at the failed node, s",
    "Errors at the failed node",
    "Lost writes",
]


@dataclass
class Client:
    """A client's node, and its results. The pause and the errors count from the fault."""

    number: int
    host: Host
    used_failed_node: bool = False
    pause_seconds: float = 0
    errors: int = 0
    acknowledged: list[str] = field(default_factory=list)


class Trial:
    """One fault in a running cluster."""

    def __init__(self, store: Store) -> None:
        """Spread the clients over the hosts."""
        self._store = store
        self._survivors = store.hosts
        self._end = float("inf")
        self.clients = [Client(number, store.hosts[number % HOSTS]) for number in range(CLIENTS)]
        self.lost = 0

    async def run(self, fault: str) -> None:
        """Write until all clients have recovered from the fault, and then read the writes from the survivors."""
        await asyncio.gather(self._inject(fault), *map(self._write, self.clients))
        keys = [key for client in self.clients for key in client.acknowledged]
        self.lost = await self._store.count_lost(self._store.route(self._survivors[0]), keys)

    async def _inject(self, fault: str) -> None:
        # The fault can come at any point between two heartbeats, which are at most a second apart.
        await asyncio.sleep(WARM_UP_SECONDS + random.random())  # noqa: S311 - not for secrets
        failed = await self._store.leader()
        self._survivors = [host for host in self._store.hosts if host is not failed]
        for client in self.clients:
            client.used_failed_node = self._store.route(client.host) is failed
            client.pause_seconds = client.errors = 0
        if fault == "partition":
            links = [link for host in self._survivors for link in ((failed, host), (host, failed))]
            await asyncio.gather(*(asyncio.to_thread(source.drop_packets_to, target) for source, target in links))
        else:
            failed.send_signal(signal.SIGKILL if fault == "kill" else signal.SIGSTOP)
        self._end = time.monotonic() + MIN_FAULT_SECONDS
        await self._store.follow_failover(self._survivors)

    async def _write(self, client: Client) -> None:
        last_ack, backoff_seconds = time.monotonic(), 0.0
        while True:
            host, key = self._store.route(client.host), f"{client.number}-{len(client.acknowledged)}"
            start = time.monotonic()
            try:
                await self._store.write(host, client.number, key)
            except RequestError:
                client.errors += 1
                if client.host not in self._survivors:
                    client.host = self._survivors[client.number % len(self._survivors)]
                await asyncio.sleep(start + backoff_seconds - time.monotonic())
                backoff_seconds = BACKOFF_SECONDS
                continue
            now = time.monotonic()
            client.acknowledged.append(key)
            client.pause_seconds = max(client.pause_seconds, now - last_ack)
            last_ack, backoff_seconds = now, 0
            if now > self._end and host in self._survivors:
                return
            await asyncio.sleep(THINK_SECONDS)


async def run_trial(store: Store, binary: str, fault: str) -> Trial:
    """Start a cluster, run a trial, and remove the cluster."""
    trial = Trial(store)
    with tempfile.TemporaryDirectory() as directory:
        try:
            await store.start(binary, Path(directory))
            await asyncio.wait_for(trial.run(fault), MAX_TRIAL_SECONDS)
        except (RequestError, asyncio.TimeoutError):
            print_logs(Path(directory))
            raise
        finally:
            for host in store.hosts:
                host.reset()
    return trial


def print_logs(directory: Path) -> None:
    """Print the end of each host's log."""
    for log in sorted(directory.glob("*.log")):
        sys.stderr.writelines(f"{log.stem}: {line}\n" for line in log.read_text().splitlines()[-10:])


def summarize(trials: list[Trial], *, used_failed_node: bool) -> list[str]:
    """Return the table cells for the pause and the errors of one group of clients."""
    groups = [[it for it in trial.clients if it.used_failed_node == used_failed_node] for trial in trials]
    if not all(groups):
        return ["n/a", "n/a"]
    pauses = [max(client.pause_seconds for client in group) for group in groups]
    errors = sum(client.errors for group in groups for client in group)
    return [f"{statistics.median(pauses):.2f} ({min(pauses):.2f} to {max(pauses):.2f})", f"{errors:,}"]


def print_row(*cells: str) -> None:
    """Print a row of a Markdown table at once."""
    sys.stdout.write(f"| {' | '.join(cells)} |\n")
    sys.stdout.flush()


def find(program: str) -> str:
    """Return the absolute path of a program, or exit."""
    path = default_binary() if program == QuorateSet.program else shutil.which(program)
    if path is None:
        sys.exit(f"{program} is not on PATH")
    return str(Path(path).absolute())


def main() -> None:
    """Run the trials and print the table. Fails if Quorate loses a write."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=["partition"] if IS_SMALL else FAULTS)
    parser.add_argument("--trials", type=int, default=size(3, 1), help="for each system and fault")
    parser.add_argument("--timeout-ms", type=int, default=500, help="the clients' time limit for a write")
    arguments = parser.parse_args()
    if min(arguments.trials, arguments.timeout_ms) <= 0:
        parser.error("numbers must be positive")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.environ["PATH"] += ":/usr/sbin"  # ip
    systems = [SYSTEMS[name] for name in arguments.systems]
    settings = {system.program: system.settings for system in systems}
    binaries = {program: find(program) for program in (*TOOLS, *settings)}
    quorate_lost = 0
    with private_network(HOSTS) as hosts:
        print_row(*COLUMNS)
        print_row(*["---"] * len(COLUMNS))
        for system in systems:
            for fault in arguments.faults:
                stores = (system(hosts, arguments.timeout_ms / 1000) for _ in range(arguments.trials))
                trials = [asyncio.run(run_trial(store, binaries[system.program], fault)) for store in stores]
                lost = sum(trial.lost for trial in trials)
                acknowledged = sum(len(client.acknowledged) for trial in trials for client in trial.clients)
                cells = summarize(trials, used_failed_node=False) + summarize(trials, used_failed_node=True)
                print_row(system.title, fault, *cells, f"{lost:,} of {acknowledged:,}")
                quorate_lost += lost if system.program == QuorateSet.program else 0
    sys.stdout.write(
        f"\nTrials per row: {arguments.trials}. Errors and writes are totals. A pause is the longest time between two "
        "acknowledgements of one client: median (range). Clients are grouped by their node before the fault.\n\n"
        f"- {CLIENTS} clients: {THINK_SECONDS * 1000:.0f} ms between writes, a timeout of {arguments.timeout_ms} ms, "
        f"one immediate retry and then at most one per {BACKOFF_SECONDS * 1000:.0f} ms\n"
    )
    for program, text in settings.items():
        version = subprocess.check_output([binaries[program], "--version"], text=True).splitlines()[0]
        sys.stdout.write(f"- {version.partition(' sha=')[0]}: {text}\n")
    if quorate_lost:
        miss_limit("Quorate lost acknowledged writes")


if __name__ == "__main__":
    main()
