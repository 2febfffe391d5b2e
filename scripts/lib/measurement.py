"""The binary and the sizes that scripts/measure/run selects."""

import os
from pathlib import Path

from local_nodes import call_shell

# Whether this run only checks that the script works.
IS_SMALL = os.environ.get("MEASURE_SMALL") == "true"


def size(full: int, small: int) -> int:
    """Return the size that applies to this run."""
    return small if IS_SMALL else full


def default_binary() -> Path:
    """Return QUORATE_BIN if it is set, and otherwise build the optimized binary."""
    return Path(call_shell("measure.sh", ["program"], os.environ))
