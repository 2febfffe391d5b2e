"""Limits and measures the CPU time of processes. Needs Linux, and for limits the right to create cgroups."""

from __future__ import annotations

import ctypes
import os
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

CGROUP_V1, CGROUP_V2 = Path("/sys/fs/cgroup/cpu"), Path("/sys/fs/cgroup")
# The shortest quota that Linux accepts. It keeps the pauses of a throttled process short.
SLICE_MICROSECONDS = 1000


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of all threads of a process. /proc has it only in hundredths of a second."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)


@contextmanager
def cpu_quotas(cores: float, busy_processes: int) -> Iterator[Callable[[int], None]]:
    """Return a function that limits a process to a fraction of a core. The processes must end before the context."""
    period = round(SLICE_MICROSECONDS / cores)
    # Toward the rest of the machine, the parent group weighs as much as its busy processes would without it.
    if (CGROUP_V1 / "cpu.cfs_quota_us").exists():
        mount, parent_settings = CGROUP_V1, {"cpu.shares": str(1024 * busy_processes)}
        settings = {"cpu.cfs_period_us": str(period), "cpu.cfs_quota_us": str(SLICE_MICROSECONDS)}
    else:
        mount, parent_settings = CGROUP_V2, {"cpu.weight": str(100 * busy_processes), "cgroup.subtree_control": "+cpu"}
        settings = {"cpu.max": f"{SLICE_MICROSECONDS} {period}"}
    parent = mount / f"quorate-measure-{os.getpid()}"
    with ExitStack() as groups:

        def create(group: Path, files: dict[str, str]) -> None:
            group.mkdir()
            groups.callback(group.rmdir)
            for name, text in files.items():
                (group / name).write_text(text)

        create(parent, parent_settings)
        yield lambda pid: create(parent / str(pid), settings | {"cgroup.procs": str(pid)})
