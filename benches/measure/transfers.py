"""Compare transfers between accounts in Quorate and etcd: throughput, latency, and the pause when a node fails.

Three hosts run in network namespaces. Clients move money within groups of accounts, while one auditor per node reads a
group's total. After a phase without faults, one node at a time is killed or paused, and then brought back. Fails if an
audit is wrong, or if a client of another Quorate node gets an error. Needs Linux, and etcd on PATH.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import shutil
import signal
import statistics
import sys
import tempfile
import time
from collections import Counter
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from banks import OPENING_BALANCE, Bank, EtcdBank, QuorateBank
from failover_stores import SETUP_SECONDS, wait_until
from http_connection import HttpConnection
from measurement import IS_SMALL, default_binary, miss_limit, size
from private_network import Host, private_network
from resp import RequestError

SYSTEMS: dict[str, type[Bank]] = {"quorate": QuorateBank, "etcd": EtcdBank}
HOSTS = 3
GROUP_SIZE = 100
AUDIT_EVERY_SECONDS = 0.1
BACKOFF_SECONDS = 0.1
WARM_UP_SECONDS = 1.0
# Every third fault outlasts Quorate's failure detector (2 s at most), and the others end before requests time out.
# Either way, they last until the clients of the other nodes have recovered.
MIN_FAULT_SECONDS = (2.1, 0.4, 0.4)
# After a node serves again, the fault goes on counting for longer than its requests can last (800 ms). The random part
# lets the next fault come at any point between two heartbeats.
AFTERMATH_SECONDS = (0.85, 1.05)
COLUMNS = [
    "System",
    "Accounts",
    "Transfers/s",
    "p50, ms",
    "p99, ms",
    "Pause after a kill, ms",
    "Pause after a hang, ms",
    "Errors at other nodes",
    "Wrong audits",
]
RANDOM = random.Random()  # noqa: S311 - not for secrets


@dataclass
class Results:
    """The figures of one run. Errors and pauses are those of clients whose own node has not failed."""

    latencies: list[float] = field(default_factory=list)
    pauses: dict[str, list[float]] = field(default_factory=lambda: {"kill": [], "hang": []})
    errors: Counter[str] = field(default_factory=Counter)
    audits: int = 0
    wrong_audits: int = 0


class Client:
    """A connection to one node, and the longest time between two of its successful responses."""

    def __init__(self, host: Host, bank: Bank, timeout_seconds: float) -> None:
        """Prepare the connection."""
        self.host = host
        self.connection = HttpConnection(host.address, bank.port, timeout_seconds, bank.codec)
        self.last_success = time.monotonic()
        self.pause_seconds = 0.0

    async def post(self, path: bytes, body: bytes) -> bytes:
        """Send a request. Raises RequestError."""
        response = await self.connection.post(path, body)
        now = time.monotonic()
        self.pause_seconds, self.last_success = max(self.pause_seconds, now - self.last_success), now
        return response


class Run:
    """The load and the faults in one cluster."""

    def __init__(self, bank: Bank, accounts: int, options: argparse.Namespace) -> None:
        """Divide the accounts into groups, and spread the clients over the hosts."""
        self._bank, self._options, hosts = bank, options, bank.store.hosts
        names = [f"account/{number:09}" for number in range(accounts)]
        count = -(-accounts // GROUP_SIZE)
        self._groups = [names[accounts * i // count : accounts * (i + 1) // count] for i in range(count)]
        self._clients = [Client(hosts[i % HOSTS], bank, options.timeout_ms / 1000) for i in range(options.clients)]
        self._auditors = [Client(host, bank, options.timeout_ms / 1000) for host in hosts]
        self._failed_until = dict.fromkeys(hosts, 0.0)
        self._latencies: list[float] | None = None
        self.results = Results()

    async def run(self) -> None:
        """Open the accounts, run the load through all phases, and audit every group."""
        await wait_until(self._open_accounts, self._bank.store.hosts[:1])
        load = [asyncio.create_task(self._work(client)) for client in self._clients + self._auditors]
        phases = asyncio.create_task(self._run_phases())
        ended, running = await asyncio.wait([phases, *load], return_when=asyncio.FIRST_COMPLETED)
        for task in running:
            task.cancel()
        for client in self._clients + self._auditors:
            client.connection.close()
        for task in ended:
            task.result()
        await wait_until(self._audit_all, self._bank.store.hosts[:1])

    async def _run_phases(self) -> None:
        await asyncio.sleep(WARM_UP_SECONDS)
        self._latencies = self.results.latencies
        await asyncio.sleep(self._options.seconds)
        self._latencies = None
        for fault, count in ("kill", self._options.kills), ("hang", self._options.hangs):
            for number in range(count):
                await self._inject(fault, MIN_FAULT_SECONDS[number % len(MIN_FAULT_SECONDS)])

    async def _inject(self, fault: str, seconds: float) -> None:
        failed = await self._bank.next_to_fail()
        others = [client for client in self._clients if client.host is not failed]
        for client in others:
            client.pause_seconds = 0
        self._failed_until[failed] = float("inf")
        start, errors_before = time.monotonic(), self.results.errors.total()
        failed.send_signal(signal.SIGKILL if fault == "kill" else signal.SIGSTOP)
        await asyncio.sleep(seconds)
        await self._await_responses(others)
        duration, errors_at_return = time.monotonic() - start, self.results.errors.total()
        if fault == "kill":
            failed.restart()
        else:
            failed.send_signal(signal.SIGCONT)
        await self._await_responses([client for client in self._clients if client.host is failed])
        await asyncio.sleep(RANDOM.uniform(*AFTERMATH_SECONDS))
        await self._await_responses(others)
        self.results.pauses[fault].append(max(client.pause_seconds for client in others))
        self._failed_until[failed] = time.monotonic()
        if self._options.verbose:
            sys.stderr.write(
                f"{fault} of {failed.name} for {duration:.1f} s: pause {self.results.pauses[fault][-1] * 1000:.0f} ms, "
                f"{errors_at_return - errors_before} errors during it, "
                f"{self.results.errors.total() - errors_at_return} after it\n"
            )

    async def _await_responses(self, clients: list[Client]) -> None:
        since = time.monotonic()

        async def has_responded(host: Host) -> bool:
            return all(client.last_success > since for client in clients if client.host is host)

        await wait_until(has_responded, self._bank.store.hosts)

    async def _work(self, client: Client) -> None:
        is_auditor = client in self._auditors
        while True:
            group, start = RANDOM.choice(self._groups), time.monotonic()
            try:
                if is_auditor:
                    self._audit(group, await self._bank.balances(client.post, group))
                    await asyncio.sleep(AUDIT_EVERY_SECONDS)
                    continue
                source, target = RANDOM.sample(group, 2)
                await self._bank.transfer(client.post, source, target, RANDOM.randint(1, 100))
            except RequestError as error:
                if start > self._failed_until[client.host]:
                    self.results.errors[str(error)] += 1
                await asyncio.sleep(start + BACKOFF_SECONDS - time.monotonic())
                continue
            if self._latencies is not None:
                self._latencies.append(time.monotonic() - start)

    async def _open_accounts(self, host: Host) -> bool:
        with self._connect(host) as connection:
            for group in self._groups:
                await self._bank.open_accounts(connection.post, group)
        return True

    async def _audit_all(self, host: Host) -> bool:
        with self._connect(host) as connection:
            for group in self._groups:
                self._audit(group, await self._bank.balances(connection.post, group))
        return True

    def _connect(self, host: Host) -> closing[HttpConnection]:
        return closing(HttpConnection(host.address, self._bank.port, SETUP_SECONDS, self._bank.codec))

    def _audit(self, group: list[str], balances: list[int]) -> None:
        self.results.audits += 1
        self.results.wrong_audits += (len(balances), sum(balances)) != (len(group), len(group) * OPENING_BALANCE)


async def measure(bank: Bank, binary: str, accounts: int, options: argparse.Namespace) -> Results:
    """Start a cluster, run the load, and remove the cluster."""
    run = Run(bank, accounts, options)
    with tempfile.TemporaryDirectory() as directory:
        try:
            await bank.store.start(binary, Path(directory))
            await run.run()
        except RequestError:
            print_logs(Path(directory))
            raise
        finally:
            for host in bank.store.hosts:
                host.reset()
    return run.results


def cells(results: Results, seconds: float) -> list[str]:
    """Return the figures of a table row."""
    times = sorted(results.latencies)
    return [
        f"{len(times) / seconds:,.0f}",
        *(f"{times[int(len(times) * share)] * 1000:,.0f}" if times else "n/a" for share in (0.5, 0.99)),
        *(
            f"{statistics.median(pauses) * 1000:,.0f} ({max(pauses) * 1000:,.0f})" if pauses else "n/a"
            for pauses in results.pauses.values()
        ),
        f"{results.errors.total():,}",
        f"{results.wrong_audits} of {results.audits:,}",
    ]


def print_logs(directory: Path) -> None:
    """Print the end of each host's log."""
    for log in sorted(directory.glob("*.log")):
        sys.stderr.writelines(f"{log.stem}: {line}\n" for line in log.read_text().splitlines()[-10:])


def print_row(*cells: str) -> None:
    """Print a row of a Markdown table at once."""
    sys.stdout.write(f"| {' | '.join(cells)} |\n")
    sys.stdout.flush()


def parse_options() -> argparse.Namespace:
    """Parse and check the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    parser.add_argument("--accounts", nargs="+", type=int, default=[10] if IS_SMALL else [10, 10_000])
    parser.add_argument("--clients", type=int, default=size(66, 6))
    parser.add_argument("--seconds", type=float, default=size(5, 1), help="of the phase without faults")
    parser.add_argument("--kills", type=int, default=size(3, 1))
    parser.add_argument("--hangs", type=int, default=size(3, 1))
    parser.add_argument("--timeout-ms", type=int, default=1000, help="the clients' time limit for a request")
    parser.add_argument("--verbose", action="store_true", help="report each fault on stderr")
    options = parser.parse_args()
    if min(options.accounts) <= 1 or options.clients < HOSTS or min(options.seconds, options.timeout_ms) <= 0:
        parser.error(f"a run needs 2 accounts, {HOSTS} clients, and times above 0")
    return options


def main() -> None:
    """Measure each system with each number of accounts, and print the table."""
    options = parse_options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.environ["PATH"] += ":/usr/sbin"  # ip
    binaries = {
        name: default_binary() if name == "quorate" else shutil.which(name) or sys.exit(f"{name} is not on PATH")
        for name in options.systems
    }
    failures = []
    with private_network(HOSTS) as hosts:
        print_row(*COLUMNS)
        print_row(*["---"] * len(COLUMNS))
        for accounts in options.accounts:
            for name, path in binaries.items():
                system, binary = SYSTEMS[name], str(Path(path).absolute())
                bank = system(system.store_type(hosts, SETUP_SECONDS), binary)
                results = asyncio.run(measure(bank, binary, accounts, options))
                print_row(system.title, f"{accounts:,}", *cells(results, options.seconds))
                if results.wrong_audits:
                    failures.append(f"{name}, {accounts} accounts: {results.wrong_audits} audits were wrong")
                if system is QuorateBank and not IS_SMALL:
                    failures += [f"{accounts} accounts: {count} times {it}" for it, count in results.errors.items()]
    sys.stdout.write(
        f"\n{options.clients} clients with a timeout of {options.timeout_ms} ms, {options.kills} kills and "
        f"{options.hangs} hangs. A pause is the longest time between two successful responses to one client of another "
        "node, even if they report a conflict, from the fault until after the node's return: median (maximum) of the "
        "faults. etcd's leader fails, and any Quorate node. etcd is used through gRPC.\n"
    )
    if failures:
        miss_limit("\n".join(failures))


if __name__ == "__main__":
    main()
