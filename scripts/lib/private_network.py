"""Hosts on a private network of Linux namespaces. Needs ip, nsenter and unshare, and root or user namespaces."""

from __future__ import annotations

import ctypes
import os
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

TOOLS = ("ip", "nsenter", "unshare")
CLONE_NEWUSER = 0x1000_0000
CLONE_NEWNET = 0x4000_0000
SUBNET = "192.0.2"  # reserved for documentation by RFC 5737
UNUSED_MAC = "02:00:00:00:00:ff"


def configure(*commands: str, wrapper: tuple[str, ...] = ()) -> None:
    """Run commands of `ip`."""
    subprocess.run([*wrapper, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


class Host:
    """A network namespace with one address, and the processes in it."""

    def __init__(self, number: int, pid: int) -> None:
        """Connect the namespace of process `pid` to the bridge."""
        self.name = f"n{number}"
        self.address = f"{SUBNET}.{number}"
        self._enter = ("nsenter", "--target", str(pid), "--net")
        self._processes: list[subprocess.Popen[bytes]] = []
        self._last_start: tuple[Path, tuple[str, ...]] | None = None
        configure(
            f"link add name {self.name} type veth peer name eth0 netns {pid}", f"link set {self.name} master br0 up"
        )
        configure("link set lo up", f"address add {self.address}/24 dev eth0", "link set eth0 up", wrapper=self._enter)

    def start(self, directory: Path, *command: str) -> None:
        """Start a process in the host's subdirectory of `directory`. Its output goes to a log file beside that."""
        home = directory / self.name
        home.mkdir(exist_ok=True)
        # Variables such as QUORATE_SYNC or ETCD_ELECTION_TIMEOUT must not change the settings.
        environment = {"PATH": os.environ["PATH"]}
        with home.with_suffix(".log").open("a") as log:
            process = subprocess.Popen([*self._enter, *command], cwd=home, env=environment, stdout=log, stderr=log)
        self._processes.append(process)
        self._last_start = directory, command

    def restart(self) -> None:
        """Kill all processes, and start the latest one again."""
        assert self._last_start
        self.reset()
        self.start(self._last_start[0], *self._last_start[1])

    def send_signal(self, number: int) -> None:
        """Send a signal to all processes."""
        for process in self._processes:
            process.send_signal(number)

    def drop_packets_to(self, other: Host) -> None:
        """Lose all packets to another host. Unlike with a blackhole route, the sender gets no error."""
        configure(f"neighbour replace {other.address} lladdr {UNUSED_MAC} nud permanent dev eth0", wrapper=self._enter)

    def reset(self) -> None:
        """Kill all processes, and stop dropping packets."""
        while self._processes:
            with self._processes.pop() as process:
                process.kill()
        configure("neighbour flush dev eth0 nud permanent", wrapper=self._enter)


def leave_network() -> None:
    """Move this process into an empty network namespace for good. It must have only one thread."""
    user, group = os.geteuid(), os.getegid()
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET | (CLONE_NEWUSER if user else 0)) != 0:
        raise SystemExit(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
    if user:
        for name, content in ("setgroups", "deny"), ("uid_map", f"0 {user} 1"), ("gid_map", f"0 {group} 1"):
            Path("/proc/self", name).write_text(content)


@contextmanager
def private_network(count: int) -> Iterator[list[Host]]:
    """Create hosts on a bridge. From then on, this process can reach only them."""
    leave_network()
    configure("link add name br0 type bridge", f"address add {SUBNET}.254/24 dev br0", "link set br0 up")
    with ExitStack() as stack:
        hosts = []
        for number in range(1, count + 1):
            # This process keeps the namespace until its input is closed, also after Ctrl-C.
            command = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
            holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
            stack.enter_context(holder)
            assert holder.stdout
            holder.stdout.readline()
            hosts.append(Host(number, holder.pid))
        yield hosts
