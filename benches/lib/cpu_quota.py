"""Limits and measures the CPU time of processes and threads. Needs Linux, and for limits access to cgroups."""

from __future__ import annotations

import ctypes
import os
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

CGROUP_V1, CGROUP_V2 = Path("/sys/fs/cgroup/cpu"), Path("/sys/fs/cgroup")
# The shortest quota that Linux accepts. It keeps the pauses of a throttled process short.
SLICE_MICROSECONDS = 1000


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of all threads of a process. /proc has it only in hundredths of a second."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)


def thread_cpu_seconds(pid: int, thread: int) -> float:
    """Return the CPU time of a thread."""
    return int(Path(f"/proc/{pid}/task/{thread}/schedstat").read_text().split()[0]) / 1e9


class CpuQuotas:
    """Cgroups with equal quotas, either all for processes or all for threads."""

    def __init__(self, stack: ExitStack, cores: float, busy_groups: int) -> None:
        """Create their parent. Toward the rest of the machine, it weighs as much as its busy groups would alone."""
        self._stack = stack
        period = round(SLICE_MICROSECONDS / cores)
        if (CGROUP_V1 / "cpu.cfs_quota_us").exists():
            mount, settings = CGROUP_V1, {"cpu.shares": str(1024 * busy_groups)}
            self._quota = {"cpu.cfs_period_us": str(period), "cpu.cfs_quota_us": str(SLICE_MICROSECONDS)}
            self._thread_quota, self._threads_file = self._quota, "tasks"
        else:
            mount, settings = CGROUP_V2, {"cpu.weight": str(100 * busy_groups), "cgroup.subtree_control": "+cpu"}
            self._quota = {"cpu.max": f"{SLICE_MICROSECONDS} {period}"}
            self._thread_quota, self._threads_file = {"cgroup.type": "threaded"} | self._quota, "cgroup.threads"
        self._parent = mount / f"quorate-measure-{os.getpid()}"
        self._create(self._parent, settings)

    def limit_process(self, pid: int) -> None:
        """Give a process one quota for all its threads."""
        self._create(self._parent / str(pid), self._quota | {"cgroup.procs": str(pid)})

    def limit_threads(self, pid: int, threads: list[int]) -> None:
        """Give these threads of a process one quota each. A thread shares it with those that it starts later."""
        for thread in threads:
            self._create(self._parent / str(thread), self._thread_quota)
        # Version 2 moves a thread only below the cgroup of its process.
        (self._parent / "cgroup.procs").write_text(str(pid))
        for thread in threads:
            (self._parent / str(thread) / self._threads_file).write_text(str(thread))

    def _create(self, group: Path, files: dict[str, str]) -> None:
        group.mkdir()
        self._stack.callback(group.rmdir)
        for name, text in files.items():
            (group / name).write_text(text)


@contextmanager
def cpu_quotas(cores: float, busy_groups: int) -> Iterator[CpuQuotas]:
    """Provide quotas of a fraction of a core, or exit. The processes must end before the context."""
    with ExitStack() as stack:
        try:
            quotas = CpuQuotas(stack, cores, busy_groups)
        except OSError as error:
            sys.exit(f"cannot create a cgroup with a CPU quota: {error}")
        yield quotas
