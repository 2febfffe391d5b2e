"""A MinIO server on loopback, and a proxy in front of it that stalls, throttles and drops responses."""

from __future__ import annotations

import os
import subprocess
import tempfile
import time
from collections import Counter
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Lock, Thread
from typing import TYPE_CHECKING

from local_nodes import call_shell
from redis_nodes import wait_until
from timed_writes import RANDOM

if TYPE_CHECKING:
    from collections.abc import Iterator

BUCKET, USER, PASSWORD = "bucket", "tester", "secret-of-the-test"
# The percentage of requests with each outcome. A dropped or cut response follows a request that has taken effect.
FAULTS = {"none": 80, "throttled": 8, "dropped request": 3, "dropped response": 4, "cut response": 3, "stalled": 2}
# A stall can outlast the client's timeout. The request then takes effect after its retry.
MAX_STALL_SECONDS = 8
SLOW_DOWN = b"<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>"


class FaultyProxy(ThreadingHTTPServer):
    """Forwards requests to a port on loopback, and counts them."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, target: int) -> None:
        """Listen on a free port."""
        super().__init__(("127.0.0.1", 0), Handler)
        self.target = target
        self._counts: Counter[str] = Counter()
        self._lock = Lock()

    def count(self, amounts: dict[str, int]) -> Counter[str]:
        """Add to the counts, and return them. Their keys are methods, faults, `sent` and `received`."""
        with self._lock:
            self._counts.update(amounts)
            return self._counts.copy()


class Handler(BaseHTTPRequestHandler):
    """One connection to the proxy."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: FaultyProxy

    def handle(self) -> None:
        """Serve requests until the client closes the connection, or is killed."""
        with suppress(OSError):
            super().handle()

    def forward(self) -> None:
        """Pass one request on, with a random fault."""
        body = self.rfile.read(length := int(self.headers.get("Content-Length", 0)))
        [fault] = RANDOM.choices(list(FAULTS), list(FAULTS.values()))
        self.server.count({self.command: 1, fault: 1, "sent": len(body)})
        self.close_connection = len(body) < length or fault.startswith(("dropped", "cut"))
        if len(body) < length or fault == "dropped request":
            return
        if fault == "throttled":
            self.respond(HTTPStatus.SERVICE_UNAVAILABLE, [("Content-Length", str(len(SLOW_DOWN)))], SLOW_DOWN)
            return
        if fault == "stalled":
            time.sleep(RANDOM.uniform(0, MAX_STALL_SECONDS))
        with closing(HTTPConnection("127.0.0.1", self.server.target, timeout=60)) as connection:
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            contents = response.read()
        headers = [it for it in response.getheaders() if it[0].lower() not in {"transfer-encoding", "connection"}]
        if response.getheader("Content-Length") is None:
            headers.append(("Content-Length", str(len(contents))))
        if fault != "dropped response":
            self.respond(response.status, headers, contents[: len(contents) // 2 if fault == "cut response" else None])

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward  # noqa: N815

    def respond(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        """Send a response with exactly these headers."""
        self.send_response_only(status)
        for name, value in headers:
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.server.count({"received": len(body)})
            self.wfile.write(body)


def variables(port: int) -> dict[str, str]:
    """Return the variables with which a command uses the server or the proxy on this port, and nothing else."""
    return {
        "AWS_ENDPOINT_URL_S3": f"http://127.0.0.1:{port}",
        "AWS_ACCESS_KEY_ID": USER,
        "AWS_SECRET_ACCESS_KEY": PASSWORD,
        "AWS_SESSION_TOKEN": "",
        "AWS_EC2_METADATA_DISABLED": "true",
        "no_proxy": "*",
    }


def is_ready(port: int) -> bool:
    """Return whether MinIO accepts writes."""
    with suppress(OSError), closing(HTTPConnection("127.0.0.1", port, timeout=5)) as connection:
        connection.request("GET", "/minio/health/cluster")
        return connection.getresponse().status == HTTPStatus.OK
    return False


@contextmanager
def faulty_bucket(port: int) -> Iterator[FaultyProxy]:
    """Run MinIO on this port with an empty bucket, and a proxy for it. Installs MinIO if necessary."""
    minio = call_shell("build.sh", ["minio_path"], os.environ).strip()
    with tempfile.TemporaryDirectory() as directory, FaultyProxy(port) as proxy:
        Path(directory, "data", BUCKET).mkdir(parents=True)
        settings = {"ROOT_USER": USER, "ROOT_PASSWORD": PASSWORD, "UPDATE": "off", "BROWSER": "off", "CI_CD": "on"}
        environment = {"HOME": directory} | {f"MINIO_{name}": value for name, value in settings.items()}
        command = [minio, "server", "--quiet", "--address", f"127.0.0.1:{port}", f"{directory}/data"]
        with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL) as server:
            Thread(target=proxy.serve_forever, daemon=True).start()
            try:
                wait_until("MinIO does not start", lambda: is_ready(port))
                yield proxy
            finally:
                proxy.shutdown()
                server.kill()
