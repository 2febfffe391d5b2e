"""Limits and measures the memory of processes. Needs Linux, and for limits the right to create cgroups."""

from __future__ import annotations

import os
import re
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from redis_nodes import wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

CGROUP_V1, CGROUP_V2 = Path("/sys/fs/cgroup/memory"), Path("/sys/fs/cgroup")


def status_mib(pid: int, field: str) -> int:
    """Return a size from /proc/PID/status, or 0 if the process has exited."""
    with suppress(OSError):
        if match := re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text()):
            return int(match[1]) >> 10
    return 0


@dataclass(frozen=True)
class MemoryCgroup:
    """A cgroup with a memory limit."""

    path: Path

    def wrapper(self) -> list[str]:
        """Return a command that runs its arguments in this group, so that a node sees the limit when it starts."""
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(self.path / "cgroup.procs")]

    def socket_mib(self) -> int:
        """Return the size of the group's socket buffers."""
        if self.path.parent == CGROUP_V1:
            return int((self.path / "memory.kmem.tcp.usage_in_bytes").read_text()) >> 20
        return int((self.path / "memory.stat").read_text().partition("\nsock ")[2].split()[0]) >> 20

    def has_oom_kill(self) -> bool:
        """Return whether the kernel has killed a process of this group for lack of memory."""
        events = self.path / ("memory.oom_control" if self.path.parent == CGROUP_V1 else "memory.events")
        return bool(re.search(r"oom_kill [1-9]", events.read_text()))


@contextmanager
def memory_cgroup(name: str, limit_bytes: int) -> Iterator[MemoryCgroup]:
    """Create a group without swap. Its processes must end before the context."""
    if (CGROUP_V1 / "memory.limit_in_bytes").exists():
        mount, limit, swap = CGROUP_V1, "memory.limit_in_bytes", "memory.swappiness"
    else:
        mount, limit, swap = CGROUP_V2, "memory.max", "memory.swap.max"
        (mount / "cgroup.subtree_control").write_text("+memory")
    path = mount / f"quorate-memory-{os.getpid()}-{name}"
    path.mkdir()
    try:
        (path / limit).write_text(str(limit_bytes))
        if mount == CGROUP_V1:
            # Version 1 counts sockets separately, and only once they have a limit.
            (path / "memory.kmem.tcp.limit_in_bytes").write_text(str(limit_bytes))
        if (path / swap).exists():
            (path / swap).write_text("0")
        yield MemoryCgroup(path)
    finally:
        wait_until(f"{path} is empty", lambda: not (path / "cgroup.procs").read_text())
        path.rmdir()
