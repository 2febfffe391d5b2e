"""Count the errors that Redis clients of healthy nodes see, during maintenance and faults.

Clients run web sessions, locks, rate limiters, caches, transactions and counters on three nodes with the default
timeout, and never retry. They leave a node just before it is stopped or its disk hangs (which needs strace). The phases
cut, one-way and flapping affect the link between two nodes, and clients keep using both.

A pause is the longest wait for a reply. The script fails if a counter is wrong. A full run also fails if a counter is
not exact, or if there is an error in the phases healthy, restart or join.

With --from, the only phase is a rolling upgrade and `upgrade finish`, under counters and requests on several keys:
MSET, MGET, EXISTS, DEL, RENAME and MULTI. Any error fails a full run.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from local_nodes import READY_WITHIN_SECONDS, LocalCluster
from measurement import IS_SMALL, default_binary, size
from node_faults import Relay, hung_disk
from redis_patterns import Cache, Counters, Lock, Pattern, Pool, RateLimiter, Session, SeveralKeys, Transfers, rng

PLANNED_PHASES = ["healthy", "restart", "join"]
NODE_PHASES = ["kill", "hang", "disk"]
LINK_PHASES = ["cut", "one-way", "flapping"]
FAULT_PHASES = NODE_PHASES + LINK_PHASES
FLAP_SECONDS = (0.05, 1.0)  # how long a flapping link stays up or down
# The fault phases leave CPU time to spare, so that a pause is not the time in a queue.
FAULT_USES_PER_SECOND = 80  # per pattern
RECOVERY_SECONDS = 0.7
POLL_SECONDS = 0.05
NEW_NODE = "n4"


def say(line: str) -> None:
    """Print a line at once."""
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


class RedisCluster(LocalCluster):
    """Three nodes with Redis ports, and the operator's commands for them."""

    def __init__(self, binary: Path, directory: Path) -> None:
        """Write the configuration. No node is started."""
        super().__init__(binary, directory, 3, {})
        self.redis_ports: dict[str, int] = {}
        self.relays: list[Relay] = []  # between the first two nodes
        for node in (*self.ids, NEW_NODE):
            self.redis_ports[node] = self.unused_port()

    def unused_port(self) -> int:
        """Return a port that is also not assigned to a node that has yet to start."""
        while True:
            port = super().unused_port()
            if port not in (*self.ports, *self.redis_ports.values()):
                return port

    def use_binary(self, binary: Path) -> None:
        """Use this binary for all further starts and commands."""
        self._binary = str(binary.resolve())

    def serve(self, *nodes: str) -> None:
        """Start nodes, and wait until they are ready."""
        for node in nodes:
            self.start(node, options=self._redis_options(node))
        self.wait_until_ready(*nodes)

    def join(self) -> None:
        """Add the fourth node, and wait until the layout change is complete."""
        self.start(NEW_NODE, options=["--join-as", f"127.0.0.1:{self.unused_port()}", *self._redis_options(NEW_NODE)])
        deadline = time.monotonic() + READY_WITHIN_SECONDS
        while NEW_NODE not in self.json("n1", "/admin/layout")["joining"]:
            if time.monotonic() > deadline:
                raise TimeoutError(f"{NEW_NODE} is not ready to join")
            time.sleep(POLL_SECONDS)
        self.run("layout", "change", "--yes", "--add", NEW_NODE)
        self.run("layout", "wait", "--timeout", "600s")

    def run(self, *command: str) -> str:
        """Run a command of the binary on this cluster, and return its output."""
        arguments = [self._binary, *command, "--node", self.addresses[0]]
        return subprocess.check_output(arguments, env=self._environment, text=True).strip()

    def _redis_options(self, node: str) -> list[str]:
        return ["--redis-addr", f"127.0.0.1:{self.redis_ports[node]}"]


class Phase:
    """A period with its own clients, keys and results."""

    def __init__(self, name: str, cluster: RedisCluster, pool: Pool, arguments: argparse.Namespace) -> None:
        """Choose the patterns for the phase with this name."""
        self._name, self._cluster, self._pool, self._arguments = name, cluster, pool, arguments
        self._min_commands = -(-arguments.commands // len(PLANNED_PHASES))
        self._counters = Counters(pool)
        usual: list[type[Pattern]] = [Session, Lock, RateLimiter, Cache, Transfers]
        others = [SeveralKeys] if name == "upgrade" else usual
        self._patterns = [*(pattern(pool) for pattern in others), self._counters]

    async def run(self) -> bool:
        """Run the phase and print its results. Return whether it passed."""
        say(f"{self._name}:")
        start = time.monotonic()
        think_seconds = self._arguments.clients / FAULT_USES_PER_SECOND if self._name in FAULT_PHASES else 0
        clients = [it.run_client(think_seconds) for it in self._patterns for _ in range(self._arguments.clients)]
        await asyncio.gather(self._operate(), *clients)
        if self._name not in NODE_PHASES:
            say(f"  longest pause: {self._take_pause_ms():.0f} ms")
        for pattern in self._patterns:
            say(f"  {pattern.name:<12} {pattern.commands:>9,} commands {pattern.errors.total():>6,} errors")
            for message, count in pattern.errors.most_common():
                say(f"    {count:>6,} {message}")
        errors = sum(pattern.errors.total() for pattern in self._patterns)
        say(f"  {'total':<12} {self._commands():>9,} commands {errors:>6,} errors in {time.monotonic() - start:.0f} s")
        verdicts = await self._counters.verify()
        say("  counters: {exact:,} exact, {uncertain} with an unacknowledged INCR, {wrong} wrong".format_map(verdicts))
        meets_limits = not verdicts["uncertain"] and not (errors and self._name not in FAULT_PHASES)
        return not verdicts["wrong"] and (meets_limits or IS_SMALL)

    async def _operate(self) -> None:
        """Do the phase's work on the cluster, and then stop the clients."""
        if self._name in NODE_PHASES:
            await self._inject_faults()
        elif self._name in LINK_PHASES:
            await self._cut_link()
        else:
            if self._name == "restart":
                await self._restart_nodes()
            elif self._name == "join":
                await asyncio.to_thread(self._cluster.join)
                say(f"  {NEW_NODE} joined after {self._commands():,} commands")
                self._pool.add(self._cluster.redis_ports[NEW_NODE])
            elif self._name == "upgrade":
                await self._restart_nodes()
                say(f"  {await asyncio.to_thread(self._cluster.run, 'upgrade', 'finish')}")
                say(f"  the upgrade finished after {self._commands():,} commands")
            await self._wait_for_load()
            await self._wait_for_commands(self._min_commands)
        for pattern in self._patterns:
            pattern.stop()

    async def _restart_nodes(self) -> None:
        await self._wait_for_load()
        for node in self._cluster.ids:
            await self._pool.drain(self._cluster.redis_ports[node])
            await asyncio.to_thread(self._cluster.stop, node)
            await self._wait_for_load()
            await asyncio.to_thread(self._cluster.serve, node)
            self._pool.add(self._cluster.redis_ports[node])
            await self._wait_for_load()

    async def _inject_faults(self) -> None:
        cluster = self._cluster
        failures, recoveries = [], []
        await asyncio.sleep(RECOVERY_SECONDS)
        for fault in range(self._arguments.faults):
            node = cluster.ids[fault % len(cluster.ids)]
            pid = await asyncio.to_thread(cluster.pid, node)
            await self._pool.drain(cluster.redis_ports[node])
            self._take_pause_ms()
            with ExitStack() as fault_ends:
                if self._name == "disk":
                    fault_ends.enter_context(hung_disk(pid))
                else:
                    os.kill(pid, signal.SIGKILL if self._name == "kill" else signal.SIGSTOP)
                await asyncio.sleep(self._arguments.fault_seconds)
            failures.append(self._take_pause_ms())
            if self._name == "kill":
                await asyncio.to_thread(cluster.serve, node)
            else:
                os.kill(pid, signal.SIGCONT)
                await asyncio.to_thread(cluster.wait_until_ready, node)
            self._pool.add(cluster.redis_ports[node])
            await asyncio.sleep(RECOVERY_SECONDS)
            recoveries.append(self._take_pause_ms())
        for period, pauses in ("fails", failures), ("returns", recoveries):
            figures = f"median {statistics.median(pauses):.0f} ms, maximum {max(pauses):.0f} ms"
            say(f"  longest pause when a node {period}, over {len(pauses)} faults: {figures}")

    async def _cut_link(self) -> None:
        relays = self._cluster.relays[:1] if self._name == "one-way" else self._cluster.relays
        steady_seconds = RECOVERY_SECONDS, self._arguments.fault_seconds
        end = time.monotonic() + self._arguments.faults * sum(steady_seconds)
        while time.monotonic() < end:
            flap_seconds = rng.uniform(*FLAP_SECONDS), rng.uniform(*FLAP_SECONDS)
            up_seconds, down_seconds = flap_seconds if self._name == "flapping" else steady_seconds
            await asyncio.sleep(up_seconds)
            with ExitStack() as cuts:
                for relay in relays:
                    cuts.enter_context(relay.cut())
                await asyncio.sleep(down_seconds)

    async def _wait_for_load(self) -> None:
        """Let the clients send a tenth of the phase's commands to the cluster in its present state."""
        await self._wait_for_commands(self._commands() + self._min_commands // 10)

    async def _wait_for_commands(self, count: int) -> None:
        while self._commands() < count:  # noqa: ASYNC110 - an event would add work to every command
            await asyncio.sleep(POLL_SECONDS)

    def _commands(self) -> int:
        return sum(pattern.commands for pattern in self._patterns)

    def _take_pause_ms(self) -> float:
        """Return the longest wait among the commands that have ended since the previous call."""
        seconds = max(pattern.longest_wait_seconds for pattern in self._patterns)
        for pattern in self._patterns:
            pattern.longest_wait_seconds = 0
        return 1000 * seconds


def measure(phases: list[str], binary: Path, arguments: argparse.Namespace) -> list[str]:
    """Run phases on a new cluster, and return those that failed."""

    async def run_phases() -> list[str]:
        pool = Pool([cluster.redis_ports[node] for node in cluster.ids])
        return [name for name in phases if not await Phase(name, cluster, pool, arguments).run()]

    with tempfile.TemporaryDirectory() as directory, ExitStack() as relays:
        cluster = RedisCluster(arguments.old_binary or binary, Path(directory))
        if phases[0] in LINK_PHASES:
            for caller, callee in ("n1", "n2"), ("n2", "n1"):
                cluster.relays.append(relays.enter_context(closing(Relay(cluster, caller, callee))))
        try:
            cluster.serve(*cluster.ids)
            cluster.use_binary(binary)
            return asyncio.run(run_phases())
        finally:
            for node in cluster.redis_ports:
                cluster.kill(node)


def main() -> None:
    """Run the planned phases, the faults of nodes and those of links, each on a cluster of their own."""
    phases = PLANNED_PHASES + FAULT_PHASES
    parser = argparse.ArgumentParser(description=__doc__)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--phases", nargs="+", choices=phases, default=phases)
    mode.add_argument("--from", dest="old_binary", type=Path, help="run a rolling upgrade from this binary")
    parser.add_argument(
        "--commands",
        type=int,
        default=size(1_000_000, 6000),
        help="healthy, restart, join and the upgrade each send at least a third of these",
    )
    parser.add_argument("--clients", type=int, default=size(32, 2), help="per pattern")
    parser.add_argument("--faults", type=int, default=size(20, 1), help="the number of faults of each kind")
    parser.add_argument("--fault-seconds", type=float, default=2, help="the duration of each fault")
    arguments = parser.parse_args()
    if min(arguments.commands, arguments.clients, arguments.faults, arguments.fault_seconds) <= 0:
        parser.error("numbers must be positive")
    if arguments.old_binary and not arguments.old_binary.is_file():
        parser.error(f"{arguments.old_binary} is not a file")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    binary = default_binary()
    kinds = PLANNED_PHASES, NODE_PHASES, LINK_PHASES
    groups = [[name for name in kind if name in arguments.phases] for kind in kinds]
    if arguments.old_binary:
        groups = [["upgrade"]]
    if failed := [name for group in groups if group for name in measure(group, binary, arguments)]:
        sys.exit(f"failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()
