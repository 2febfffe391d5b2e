"""Faults of a local cluster that leave its processes running: a hung disk, and a link that passes nothing."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

    from local_nodes import LocalCluster

SYNCS = "fsync,fdatasync"


@contextmanager
def hung_disk(pid: int) -> Iterator[None]:
    """Block all syncs of a process. Needs strace, and the permission to attach it."""
    delay = ["-e", f"trace={SYNCS}", "-e", f"inject={SYNCS}:delay_enter=600s"]
    command = ["strace", "-f", "-qq", "-o", os.devnull, *delay, "-p", str(pid)]
    with subprocess.Popen(command) as tracer:
        try:
            yield
            if tracer.poll() is not None:
                raise PermissionError(f"strace cannot attach to {pid}")
        finally:
            tracer.kill()


class Relay:
    """Carries the connections that one node opens to another."""

    def __init__(self, cluster: LocalCluster, caller: str, callee: str) -> None:
        """Start the relay, and give the caller a configuration that points to it."""
        port, index = cluster.unused_port(), cluster.ids.index(callee)
        command = [sys.executable, "-m", "relay", f"{port}:{cluster.ports[index]}"]
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE)
        if not (self._process.stdout and self._process.stdout.readline()):
            raise OSError(f"the relay cannot listen on {port}")
        config = json.loads(cluster.own_configs.get(caller, cluster.directory / "nodes.json").read_text())
        config["nodes"][index]["addr"] = f"127.0.0.1:{port}"
        cluster.own_configs[caller] = cluster.directory / f"{caller}.json"
        cluster.own_configs[caller].write_text(json.dumps(config))

    @contextmanager
    def cut(self) -> Iterator[None]:
        """Hold back all data, as TCP does while packets are lost."""
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def close(self) -> None:
        """Stop the relay."""
        self._process.kill()
        self._process.communicate()
