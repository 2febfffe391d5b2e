#!/usr/bin/env python3
"""lookups.py BINARY: checks that a static binary resolves names with /etc/hosts and DNS, and loads no NSS module.

The binary runs `probe health --node NAME:PORT` in a root directory of its own, once for each kind of nsswitch.conf. The
only NSS module there kills the process that loads it, as a module for another glibc does. The DNS and HTTP servers are
stubs in a private network namespace.
"""

import fcntl
import os
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

# The `hosts` line of nsswitch.conf. The container image has no such file.
SERVICES = [
    None,
    "files dns",
    "foreign files dns",
    "files foreign [NOTFOUND=return] dns",
    "files dns foreign",
    "foreign",
]
# Each name, and whether it resolves.
NAMES = {"in-hosts.test": True, "in-dns.test": True, "in-dns": True, "unknown.test": False}
FOREIGN_MODULE = "__attribute__((constructor)) static void crash(void) { __builtin_trap(); }"
IN_NAMESPACE = "--in-namespace"


class Health(BaseHTTPRequestHandler):
    """Responds like a healthy node."""

    def do_GET(self) -> None:
        """Respond with 200."""
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\nConnection: close\r\n\r\nok\n")


def serve_dns(server: socket.socket) -> None:
    """Resolve in-dns.test to 127.0.0.1, and no other name (RFC 1035, section 4.1)."""
    while True:
        query, client = server.recvfrom(512)
        question = query[12 : query.index(0, 12) + 5]
        is_known = question.startswith(b"\6in-dns\4test\0")
        has_answer = is_known and question.endswith(b"\0\1\0\1")  # type A, class IN
        header = query[:2] + struct.pack("!5H", 0x8180 if is_known else 0x8183, 1, has_answer, 0, 0)
        answer = struct.pack("!3HIH4B", 0xC00C, 1, 1, 0, 4, 127, 0, 0, 1) if has_answer else b""
        server.sendto(header + question + answer, client)


def start_servers() -> int:
    """Enable the loopback interface, start the stubs, and return the HTTP port."""
    dns = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    set_flags, up = 0x8914, 1  # SIOCSIFFLAGS and IFF_UP of netdevice(7)
    fcntl.ioctl(dns, set_flags, struct.pack("16sH22x", b"lo", up))
    dns.bind(("127.0.0.1", 53))
    http = HTTPServer(("127.0.0.1", 0), Health)
    threading.Thread(target=serve_dns, args=[dns], daemon=True).start()
    threading.Thread(target=http.serve_forever, daemon=True).start()
    return http.server_port


def fill_root(root: Path, binary: str) -> None:
    """Create the files of a host that has a foreign NSS module."""
    shutil.copy(binary, root / "quorate")
    (root / "etc").mkdir()
    (root / "etc/hosts").write_text("127.0.0.1 in-hosts.test\n")
    (root / "etc/resolv.conf").write_text("nameserver 127.0.0.1\nsearch test\n")
    compile_module = ["cc", "-shared", "-fPIC", "-nostdlib", "-xc", "-", "-o", str(root / "libnss_foreign.so.2")]
    subprocess.run(compile_module, input=FOREIGN_MODULE, text=True, check=True)


def check(root: Path, port: int) -> None:
    """Exit with a message unless every lookup has the expected result."""
    for services in SERVICES:
        if services:
            (root / "etc/nsswitch.conf").write_text(f"hosts: {services}\n")
        for name, resolves in NAMES.items():
            command = ["unshare", "--root", str(root), "/quorate", "probe", "health", "--node", f"{name}:{port}"]
            environment = {"PATH": os.environ["PATH"], "LD_LIBRARY_PATH": "/"}
            done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
            case = f"looking up {name} with `hosts: {services}`"
            if done.returncode < 0:
                sys.exit(f"FAILED: {case}, the binary was killed by signal {-done.returncode}")
            if (done.returncode == 0) != resolves:
                sys.exit(f"FAILED: {case}, the binary exited with {done.returncode}: {done.stdout}{done.stderr}")


def main() -> None:
    """Enter the namespaces, and run the check there."""
    match sys.argv[1:]:
        case [binary]:
            namespace = ["unshare", "--map-root-user", "--net"]
            sys.exit(subprocess.call([*namespace, sys.executable, __file__, IN_NAMESPACE, binary]))
        case [flag, binary] if flag == IN_NAMESPACE:
            with tempfile.TemporaryDirectory() as root:
                fill_root(Path(root), binary)
                check(Path(root), start_servers())
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
