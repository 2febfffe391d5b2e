"""Start a service as systemd does with `Type=notify`, for scripts/lib/fake-hosts.

Usage: start_notifying.py PID_FILE COMMAND...

It exits with 0 once the service has sent `READY=1`, and with 1 if the service exits first.
"""

import os
import select
import socket
import subprocess
import sys
from pathlib import Path


def main() -> None:
    """Start the service, and wait for the outcome."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind("")  # an unused abstract address
        address = listener.getsockname().decode().replace("\0", "@")
        service = subprocess.Popen(sys.argv[2:], env=os.environ | {"NOTIFY_SOCKET": address})
        Path(sys.argv[1]).write_text(str(service.pid))
        while service.poll() is None:
            if select.select([listener], [], [], 0.1)[0] and b"READY=1" in listener.recv(4096).splitlines():
                return
    sys.exit(1)


if __name__ == "__main__":
    main()
