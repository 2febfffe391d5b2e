"""Measure how far `quorate import --follow` is behind a Redis server that is in use, with three nodes.

After the first copy, it kills the connections to Redis, the command and a node in turn, and measures again after each.
At the end the writes stop, and SIGINT must end the command with no difference left. Needs Linux and redis-server.
"""

from __future__ import annotations

import argparse
import random
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from measurement import IS_SMALL, default_binary, size
from redis_nodes import RedisNodes, redis_nodes, wait_until

BATCHES_PER_SECOND = 50
VALUE = "x" * 100
COPIED = "all keys are copied"
COPY_WITHIN_SECONDS = 1800
MAX_SECONDS = 1
MAX_MEMORY_MIB = 256


class Redis:
    """A connection for commands whose replies are single lines."""

    def __init__(self, port: int) -> None:
        """Connect."""
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self._replies = self._socket.makefile("rb")

    def run(self, commands: list[str]) -> None:
        """Send inline commands as a pipeline, and fail if one does."""
        self._socket.sendall("".join(f"{command}\r\n" for command in commands).encode())
        for command in commands:
            if (reply := self._replies.readline())[:1] not in (b"+", b":"):
                message = f"{command}: {reply!r}"
                raise RuntimeError(message)


class Follower:
    """A running `quorate import --follow`."""

    def __init__(self, command: list[str], log: Path) -> None:
        """Start the command, with its output in `log`."""
        self._log = log
        with log.open("w") as output:
            self.process = subprocess.Popen([*command, "--follow"], stdout=output, stderr=output)

    def output(self) -> str:
        """Return what it has printed."""
        return self._log.read_text()

    def wait_for_copy(self, count: int) -> None:
        """Wait until it has finished this many copies of all keys."""

        def is_over() -> bool:
            return self.output().count(COPIED) >= count or self.process.poll() is not None

        wait_until("the copy ends", is_over, COPY_WITHIN_SECONDS)
        if self.process.poll() is not None:
            sys.exit(self.output())

    def peak_memory_mib(self) -> float:
        """Return its highest resident size."""
        return int(Path(f"/proc/{self.process.pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024

    def kill(self) -> None:
        """End it with SIGKILL."""
        self.process.kill()
        self.process.wait()


def start_redis(stack: ExitStack, port: int, directory: Path, keys: int) -> Redis:
    """Start a server that the stack stops, and load it."""
    options = ["--bind", "127.0.0.1", "--port", str(port), "--save", "", "--dir", str(directory)]
    stack.callback(stack.enter_context(subprocess.Popen(["redis-server", *options], stdout=subprocess.DEVNULL)).kill)

    def listens() -> bool:
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return True
        return False

    wait_until("Redis listens", listens)
    redis = Redis(port)
    for first in range(0, keys, 1000):
        redis.run([f"SET key:{i} {VALUE}" for i in range(first, min(first + 1000, keys))])
    return redis


def application(redis: Redis, keys: int, rate: int, stop: threading.Event) -> None:
    """Change keys at a fixed rate: half are written, and the others are deleted, get a TTL, or expire."""
    began, turn, generator = time.monotonic(), 0, random.SystemRandom()
    forms = [f"SET {{}} {VALUE}{{}}"] * 3 + ["DEL {}", "PEXPIRE {} 1500", f"SET {{}} {VALUE}{{}} EX 3600"]
    while not stop.wait(max(0, began + turn / BATCHES_PER_SECOND - time.monotonic())):
        batch = generator.choices(forms, k=rate // BATCHES_PER_SECOND)
        redis.run([form.format(f"key:{generator.randrange(keys)}", turn) for form in batch])
        turn += 1


def lags(redis: Redis, nodes: RedisNodes, seconds: int) -> list[float]:
    """Return the times, in order of size, that writes to Redis took to become visible in the cluster."""
    end, samples = time.monotonic() + seconds, []
    while (written := time.monotonic()) < end:
        redis.run([f"SET probe {written}"])
        while nodes.cluster.request("n1", "GET", "/kv/probe")[2].decode() != str(written):
            if time.monotonic() > written + 60:
                sys.exit("a write has not arrived within a minute")
            time.sleep(0.01)
        samples.append(time.monotonic() - written)
        time.sleep(0.05)
    return sorted(samples)


def measure(stack: ExitStack, keys: int, rate: int, seconds: int) -> bool:
    """Print a row for each phase. Return whether all limits were kept, and exit if the result is wrong."""
    nodes = stack.enter_context(redis_nodes(3, {}))
    port, log = nodes.cluster.unused_port(), nodes.cluster.directory / "follow.log"
    redis = start_redis(stack, port, nodes.cluster.directory, keys)
    command = [str(default_binary()), "import", f"redis://127.0.0.1:{port}"]
    command += ["--node", ",".join(nodes.cluster.addresses)]
    stop = threading.Event()
    writer = threading.Thread(target=application, args=(Redis(port), keys, rate, stop))
    writer.start()
    stack.callback(stop.set)

    def phase(name: str, follower: Follower, copies: int) -> bool:
        began = time.monotonic()
        follower.wait_for_copy(copies)
        took, samples, memory = time.monotonic() - began, lags(redis, nodes, seconds), follower.peak_memory_mib()
        median, highest = samples[len(samples) // 2], samples[-1]
        sys.stdout.write(f"| {name} | {took:.1f} | {median:.2f} | {highest:.2f} | {memory:.0f} |\n")
        sys.stdout.flush()
        return highest < MAX_SECONDS and memory < MAX_MEMORY_MIB

    sys.stdout.write("| After | Copy, s | Lag p50, s | Highest lag, s | Memory, MiB |\n")
    follower = Follower(command, log)
    stack.callback(follower.kill)
    results = [phase("the start", follower, 1)]
    redis.run(["CLIENT KILL TYPE pubsub"])
    results.append(phase("killing the connection", follower, 2))
    follower.kill()
    follower = Follower(command, log)
    stack.callback(follower.kill)
    results.append(phase("killing the command", follower, 1))
    nodes.kill("n3")
    results.append(phase("killing a node", follower, 1))

    if not writer.is_alive():
        sys.exit("the application has failed")
    stop.set()
    writer.join()
    began = time.monotonic()
    follower.process.send_signal(signal.SIGINT)
    if follower.process.wait(COPY_WITHIN_SECONDS) != 0:
        sys.exit(follower.output())
    stopped = time.monotonic()
    subprocess.run([*command, "--verify"], check=True)
    sys.stdout.write(f"SIGINT took {stopped - began:.2f} s, and --verify {time.monotonic() - stopped:.1f} s\n")
    return all(results) and stopped - began < MAX_SECONDS


def main() -> None:
    """Run the measurement."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=size(1_000_000, 2000), help="default: 1000000")
    parser.add_argument("--rate", type=int, default=size(2000, 100), help="changes per second; default: 2000")
    parser.add_argument("--seconds", type=int, default=size(30, 2), help="of each phase; default: 30")
    options = parser.parse_args()
    with ExitStack() as stack:
        has_passed = measure(stack, options.keys, options.rate, options.seconds)
    if not has_passed and not IS_SMALL:
        sys.exit(f"the lag or the stop has taken {MAX_SECONDS} s, or the command has used {MAX_MEMORY_MIB} MiB")


if __name__ == "__main__":
    main()
