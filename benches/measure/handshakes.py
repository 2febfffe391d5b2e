"""Measure the TLS handshakes per second of a node's CPU time, with the certificates of `quorate init`.

The client is Node.js, which offers the same key exchanges as browsers. Several binaries take turns. Needs Linux.
"""

from __future__ import annotations

import argparse
import json
import socket
import subprocess
import tempfile
from functools import partial
from pathlib import Path
from statistics import median

from cpu_quota import cpu_seconds
from measurement import default_binary, print_table, size, take_turns

# Eight clients each connect, complete the handshake and close. Prints the key exchange.
CLIENT = """
const [port, count] = process.argv.slice(1).map(Number);
const secureContext = tls.createSecureContext({ca: fs.readFileSync("tls/ca.crt")});
let left = count, exchange;
async function connectRepeatedly() {
  while (left-- > 0) {
    const socket = tls.connect({host: "127.0.0.1", port, secureContext});
    await events.once(socket, "secureConnect");
    exchange = socket.getEphemeralKeyInfo().name;
    await events.once(socket.end().resume(), "close");
  }
}
Promise.all(Array.from({length: 8}, connectRepeatedly)).then(() => console.log(exchange));
"""


def measure(binary: Path, count: int) -> tuple[float, str]:
    """Return the handshakes per second of CPU time, and the key exchange."""
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run([binary, "init", "127.0.0.1"], cwd=directory, check=True, capture_output=True)
        host = Path(directory, "cluster/n1")
        config = json.loads((host / "nodes.json").read_text())
        config |= {"nodes": [{"id": "n1", "addr": f"127.0.0.1:{port}"}], "shutdown_delay_s": 0}
        del config["redis_addr"]
        (host / "nodes.json").write_text(json.dumps(config))
        serve = [str(binary), "serve", "--id", "n1", "--data-dir", "data", "--log", "error", "--exit-with-stdin"]
        with subprocess.Popen(serve, cwd=host, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as node:
            if not (node.stdout and node.stdout.readline()):
                message = f"{binary} does not start"
                raise SystemExit(message)
            before = cpu_seconds(node.pid)
            exchange = subprocess.check_output(["node", "--eval", CLIENT, str(port), str(count)], cwd=host, text=True)
            rate = count / (cpu_seconds(node.pid) - before)
            node.terminate()
            node.wait()
            return rate, exchange.strip()


def main() -> None:
    """Print a row for each binary."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="*", type=Path)
    binaries = parser.parse_args().binaries or [default_binary()]
    cases = {it: partial(measure, it.resolve(), size(2_000, 500)) for it in binaries}
    results = take_turns(cases, size(3, 1))
    rows = [[it.name, f"{median(rate for rate, _ in runs):,.0f}", runs[0][1]] for it, runs in results.items()]
    print_table(["Binary", "Handshakes per CPU second", "Key exchange"], rows)


if __name__ == "__main__":
    main()
