"""Local clusters with a follower that writes an archive, and the operator's commands for them."""

from __future__ import annotations

import json
import re
import subprocess
import tempfile
import time
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from faulty_bucket import BUCKET, FaultyProxy, variables
from local_nodes import LocalCluster
from redis_nodes import wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

# A pair of keys from the tests of age. They are public, and protect nothing.
RECIPIENT = "age1t7rxyev2z3rw82stdlrrepyc39nvn86l5078zqkf5uasdy86jp6svpy7pa"
IDENTITY = "AGE-SECRET-KEY-1GQ9778VQXMMJVE8SK7J6VT8UJ4HDQAJUVSFCWCM02D8GEWQ72PVQ2Y5J33"


class CommandError(Exception):
    """A command of the binary has failed."""


class ArchivedCluster(LocalCluster):
    """A cluster with the default configuration, and its archive. The follower runs only on request."""

    def __init__(self, binary: Path, directory: Path, count: int) -> None:
        """Write the configuration. No node is started."""
        super().__init__(binary, directory, count, {})
        self.archive: Path | str = directory / "archive"
        self._unproxied: dict[str, str] = {}
        self._follower: subprocess.Popen[bytes] | None = None

    def use_bucket(self, proxy: FaultyProxy) -> None:
        """Keep an encrypted archive in the bucket. All commands but `history` go through its proxy."""
        (identity := self.directory / "identity").write_text(IDENTITY)
        self.archive, self._unproxied = f"s3://{BUCKET}/archive", variables(proxy.target)
        self._environment |= variables(proxy.server_port) | {"QUORATE_BACKUP_RECIPIENT": RECIPIENT}
        self._environment |= {f"QUORATE_{it}_IDENTITY": str(identity) for it in ("BACKUP", "IMPORT")}

    def spawn(self, *command: str) -> subprocess.Popen[str]:
        """Start a command of the binary on this cluster, with its stdout in a pipe."""
        return subprocess.Popen([self._binary, *command], env=self._environment, stdout=subprocess.PIPE, text=True)

    def run(self, *command: str) -> str:
        """Run a command of the binary on this cluster, and return its output. Raises CommandError."""
        arguments = [self._binary, *command]
        environment = self._environment | (self._unproxied if command[0] == "history" else {})
        result = subprocess.run(arguments, env=environment, capture_output=True, text=True, check=False)
        if result.returncode:
            raise CommandError(f"`{' '.join(command)}` exited with {result.returncode}: {result.stderr.strip()}")
        return result.stdout

    def bench(self, *options: str) -> dict[str, Any]:
        """Run `quorate bench`, and return its report."""
        return dict(json.loads(self.run("bench", "--quiet", "--warm-up", "0s", *options, "--json")))

    def load(self, keys: int, *options: str) -> None:
        """Write each key of `quorate bench` once."""
        self.bench("--load", "--keys", str(keys), "--mix", "get", "--rate", "100", "--secs", "100ms", *options)

    def start_follower(self) -> None:
        """Start `backup --follow`. Its log goes to follower.log."""
        command = [self._binary, "backup", "--follow", str(self.archive), "--log", "info"]
        with (self.directory / "follower.log").open("ab") as log:
            self._follower = subprocess.Popen(command, env=self._environment, stdout=log, stderr=log)

    def follower_pid(self) -> int:
        """Return the process id of the follower. Raises CommandError if it has exited by itself."""
        if self._follower is None or self._follower.poll() is not None:
            raise CommandError(f"the follower has exited:\n{self.follower_log()}")
        return self._follower.pid

    def follower_log(self) -> str:
        """Return the end of the follower's log."""
        return "\n".join((self.directory / "follower.log").read_text().splitlines()[-10:])

    def kill_follower(self) -> None:
        """Kill the follower with SIGKILL, if it runs."""
        if self._follower:
            self._follower.kill()
            self._follower.wait()

    def archive_files(self) -> list[Path]:
        """Return the finished files of an archive in a directory."""
        return [it for it in Path(self.archive).glob("[!.]*") if it.name != "lock"]

    def restorable(self) -> list[range]:
        """Return the Unix seconds that `quorate history` lists."""
        spans = json.loads(self.run("history", str(self.archive), "--json"))["restorable"]
        return [range(span["from"], span["to"] + 1) for span in spans]

    def wait_until_archived(self, second: int, seconds: float = 120) -> None:
        """Wait until this second or a later one can be restored."""
        seen = 0

        def is_archived() -> bool:
            nonlocal seen
            self.follower_pid()
            if self._unproxied:
                time.sleep(1)
                with suppress(CommandError):  # the bucket has no archive at first
                    return any(span.stop > second for span in self.restorable())
                return False
            # `history` reads the contents of the files, which is too expensive to repeat without a reason.
            before, seen = seen, len(self.archive_files())
            return seen != before and any(span.stop > second for span in self.restorable())

        try:
            wait_until("the archive has stalled", is_archived, seconds)
        except TimeoutError as error:
            raise CommandError(f"the archive does not reach {second}:\n{self.follower_log()}") from error


@contextmanager
def archived_cluster(binary: Path, count: int) -> Iterator[ArchivedCluster]:
    """Run nodes in a temporary directory. On exit, kill them and the follower, and remove the directory."""
    with tempfile.TemporaryDirectory() as directory:
        cluster = ArchivedCluster(binary, Path(directory), count)
        try:
            cluster.start(*cluster.ids)
            cluster.wait_until_ready(*cluster.ids)
            yield cluster
        finally:
            cluster.kill_follower()
            for node in cluster.ids:
                cluster.kill(node)


def peak_mib(pid: int) -> float:
    """Return the peak resident memory of a process; 0 if it has exited, and has not been waited for."""
    found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) / 1024 if found else 0
