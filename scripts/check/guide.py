#!/usr/bin/env python3
"""Run the commands of docs/deploy.md, while HTTP and Redis clients use the cluster through HAProxy without retries.

Usage: QUORATE_BIN=PATH scripts/check/guide.py [deploy | replace-a-host | other-replacements | large-hosts]...

The arguments name the pages to follow. The default is the first two. `deploy` includes the backup guide's setup.
It needs root, and runs in namespaces of its own. scripts/lib/fake-hosts provides the hosts.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

ROOT = Path(__file__).resolve().parents[2]
NAMESPACES = ["unshare", "--mount", "--net", "--pid", "--kill-child", "--mount-proc"]
NODES = [f"10.0.0.{number}" for number in range(1, 5)]
PROXY = "10.0.0.10"
SECOND_PROXY = "10.0.0.11"
TIMEOUT_SECONDS = 120
STALL_SECONDS = 4


class Client:
    """An application with the files of `cluster/client`. Each request opens a connection."""

    def __init__(self, port: int = 9001, redis_port: int = 6379) -> None:
        """Read the current files."""
        self.port, self.redis_port = port, redis_port
        self.token = Path("cluster/client/token").read_text().strip()
        self.tls = ssl.create_default_context(cafile="cluster/client/ca.crt")
        self.tls.verify_flags |= ssl.VERIFY_X509_STRICT

    def put(self, host: str = PROXY) -> int:
        """Write a key over HTTP, and return the status."""
        with closing(HTTPSConnection(host, self.port, context=self.tls, timeout=10)) as connection:
            connection.request("PUT", "/kv/load", "value", {"Authorization": f"Bearer {self.token}"})
            return connection.getresponse().status

    def connect_redis(self, host: str = PROXY) -> ssl.SSLSocket:
        """Open a Redis connection."""
        return self.tls.wrap_socket(socket.create_connection((host, self.redis_port), 10), server_hostname=host)

    def redis(self, command: str, database: int = 0, host: str = PROXY) -> str:
        """Return the first line of the reply to a command."""
        with self.connect_redis(host) as stream:
            stream.sendall(f"AUTH {self.token}\r\nSELECT {database}\r\n{command}\r\n".encode())
            with stream.makefile() as replies:
                return [replies.readline() for _ in range(3)][-1].strip()


class Load:
    """Requests that must all succeed."""

    def __init__(self) -> None:
        """Prepare the load without starting it."""
        self.client = Client()
        self.rounds = 0
        self.stop = threading.Event()

    def run(self) -> None:
        """Write and count until stopped."""
        while not self.stop.wait(0.01):
            expect(self.client.put(), HTTPStatus.NO_CONTENT)
            expect(self.client.redis("INCR count"), f":{self.rounds + 1}")
            self.rounds += 1


@contextmanager
def running(load: Load) -> Iterator[None]:
    """Run the load in the background, once the proxy serves."""
    wait_for_proxy(load.client, PROXY)
    with ThreadPoolExecutor() as threads:
        result = threads.submit(load.run)
        try:
            yield
        finally:
            load.stop.set()
            result.result()
    status = ["ssh", f"root@{NODES[3]}", "quorate", "status"]
    eventually("there is no warning", lambda: b"warning" not in subprocess.check_output(status))
    sys.stdout.write(f"guide: {2 * load.rounds} requests through the proxy, and none failed\n")


class Page:
    """The shell blocks of a page that have not run yet."""

    def __init__(self, path: str, marker: str = "") -> None:
        """Read the blocks of the page that contain `marker`."""
        text = (ROOT / path).read_text().split("\n## Containers")[0]
        self.blocks: list[str] = [it for it in re.findall(r"```sh\n(.*?)```", text, re.DOTALL) if marker in it]

    def take(self, part: str) -> str:
        """Return the next block, which must contain `part`."""
        block = self.blocks.pop(0)
        expect(part if part in block else block, part)
        return block

    def run(self, part: str) -> None:
        """Run the next block."""
        expect(shell(self.take(part)), 0)


def expect(actual: object, expected: object) -> None:
    """Exit unless the two are equal."""
    if actual != expected:
        sys.exit(f"FAILED: expected {expected!r}, got {actual!r}")


def eventually(what: str, holds: Callable[[], bool]) -> None:
    """Wait for a condition."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with suppress(OSError, HTTPException):
            if holds():
                return
        time.sleep(0.1)
    sys.exit(f"FAILED: not in time: {what}")


def certificates() -> set[str]:
    """Return the certificates that the nodes present."""
    return {ssl.get_server_certificate((host, 9001), timeout=10) for host in NODES}


def shell(block: str) -> int:
    """Run commands, and return their exit code."""
    return subprocess.run(["bash", "-euxo", "pipefail", "-c", block], check=False, timeout=TIMEOUT_SECONDS).returncode


def instances() -> list[str | None]:
    """Return the id of the process of each node, or `None` if it is down."""
    status = json.loads(subprocess.check_output(["quorate", "status", "--json", "--config", "cluster/nodes.json"]))
    return [node.get("instance") for node in status["nodes"].values()]


def follow_guide() -> None:
    """Run each shell block, and check its effect."""
    page = Page("docs/deploy.md")
    for part in ("quorate init", "/install", "quorate status"):
        page.run(part)
    load = Load()
    eventually("the nodes serve", lambda: all(load.client.redis("SET a 1", 1, it) == "+OK" for it in NODES[:3]))
    page.run("haproxy")
    check_second_proxy(load.client)
    with running(load):
        page.run("client/profile")
        change_setting(update=page.take("init update"), restart=page.take("systemctl restart"))
        operate(page.run, load)
        follow_backups(load)
    expect(page.blocks, [])
    stall_all_hosts(load.client)


def check_second_proxy(client: Client) -> None:
    """Check that the second proxy serves, and stop it. Its health checks take CPU time that all hosts share here."""
    wait_for_proxy(client, SECOND_PROXY)
    expect(shell(f"ssh root@{SECOND_PROXY} systemctl stop haproxy"), 0)


def stall_all_hosts(client: Client) -> None:
    """Check that the proxy keeps its Redis clients while all nodes are slow to answer its health checks."""
    pids = [int(it.read_text()) for it in Path("hosts").glob("*/home/quorate@*.pid")]
    expect(len(pids), len(NODES))
    with client.connect_redis() as stream:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        time.sleep(STALL_SECONDS)
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
        stream.sendall(f"AUTH {client.token}\r\n".encode())
        expect(stream.recv(100), b"+OK\r\n")


def change_setting(update: str, restart: str) -> None:
    """Restart the nodes with a setting that keeps them from starting, and then with a valid one."""
    file, before = Path("cluster/nodes.json"), instances()
    config = json.loads(file.read_text())

    file.write_text(json.dumps(config | {"redis_addr": ":637"}))  # only root may listen there
    expect((shell(update), shell(restart)), (0, 1))
    expect(instances(), [None, *before[1:]])
    expect(shell(f"ssh root@{NODES[1]} quorate ok-to-stop n2"), 1)

    file.write_text(json.dumps(config | {"timeout_ms": 5000}))
    expect((shell(update), shell(restart)), (0, 0))
    expect(set(instances()) & {None, *before}, set())


def operate(run: Callable[[str], None], load: Load) -> None:
    """Follow the remaining sections."""
    run("init add")
    run("--print-config")
    check_second_proxy(load.client)

    before = certificates()
    run("init renew")
    eventually("all certificates are new", lambda: not certificates() & before)

    run("init rotate")
    old, new = load.client, Client()
    eventually("the new token works", lambda: all(new.put(it) == HTTPStatus.NO_CONTENT for it in NODES))
    load.client, rounds = new, load.rounds
    eventually("the load uses it", lambda: load.rounds > rounds)
    run("init revoke")
    eventually("the old token fails", lambda: all(old.put(it) == HTTPStatus.UNAUTHORIZED for it in NODES))


def follow_backups(load: Load) -> None:
    """Run the commands of the backup guide that are for the hosts of `init`."""
    page = Page("docs/operations/backup-and-restore.md", marker="ssh root@")
    page.run("enable --now quorate-archive")
    eventually("the follower reports", lambda: archive_complete_s() > 0)
    expect(shell(f"ssh root@{NODES[0]} n1/install"), 0)
    log, restarted_s = Path(f"hosts/{NODES[0]}/home/quorate-archive.log"), time.time()
    eventually("the follower resumes", lambda: archive_complete_s() > restarted_s)
    expect(log.read_text().count("archiving the cluster's changes"), 2)
    page.run("quorate-verify")

    page.run("quorate-backup")
    expect((load.client.redis("FLUSHDB", 1), load.client.redis("EXISTS a", 1)), ("+OK", ":0"))
    page.run("--db 1")
    expect(load.client.redis("INCR a", 1), ":2")
    rounds = load.rounds
    eventually("the counter in database 0 continues", lambda: load.rounds > rounds + 1)

    page.run("--unfollow")
    expect((archive_complete_s(), page.blocks), (0, []))


def archive_complete_s(host: str = NODES[0]) -> int:
    """Return the second up to which the archive is complete, or 0 without a follower."""
    archive = json.loads(subprocess.check_output(["ssh", f"root@{host}", "quorate", "status", "--json"]))["archive"]
    return int(archive["complete_s"]) if archive else 0


def follow_steps(block: str) -> None:
    """Run commands, then the steps that they print, and so on. Steps with placeholders are optional."""
    output = subprocess.check_output(["bash", "-euxo", "pipefail", "-c", block], text=True, timeout=TIMEOUT_SECONDS)
    for step in re.findall(r"^  ((?:scp|ssh|for|until|quorate) .*)", output, re.MULTILINE):
        if not re.search(r"\b(HOST|ID)\b", step):
            follow_steps(step)


def check_shares(client: Client, host: str, nodes: int) -> None:
    """Check that each node of a host has a Redis port of its own, and its share of the memory."""
    for port in range(6379, 6379 + nodes):
        with client.tls.wrap_socket(socket.create_connection((host, port), 10), server_hostname=host) as stream:
            stream.sendall(f"AUTH {client.token}\r\nCONFIG GET maxmemory\r\nQUIT\r\n".encode())
            with stream.makefile() as replies:
                limit = int(replies.readlines()[-2])
        expect(0 < nodes * limit <= os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), expected=True)


def services(host: str) -> list[str]:
    """Return the services that run nodes on a host."""
    return sorted(it.stem for it in Path(f"hosts/{host}/home").glob("quorate@*.pid"))


def move_to_one_process(block: str) -> None:
    """Give the nodes of the first host a service each, as release 0.1.3 does, and then one process again."""
    file = Path("cluster/hosts.json")
    hosts = json.loads(file.read_text())
    shared = hosts["one_process"]
    for listed, expected in ((shared[1:], ["quorate@n1-1", "quorate@n1-2"]), (shared, ["quorate@n1"])):
        file.write_text(json.dumps(hosts | {"one_process": listed}))
        follow_steps(block)
        expect(services(NODES[0]), expected)


def follow_large_hosts() -> None:
    """Run each shell block of the page about several nodes per host."""
    page = Page("docs/operations/large-hosts.md")
    # All hosts share this machine, so they get fewer nodes than on the page.
    expect(shell(page.take("--nodes-per-host 16").replace("per-host 16", "per-host 2")), 0)
    expect(services(NODES[0]), ["quorate@n1"])
    load = Load()
    eventually("the nodes serve", lambda: all(load.client.redis("SET a 1", 1, it) == "+OK" for it in NODES[:3]))
    check_shares(load.client, NODES[0], 2)
    with running(load):
        before = instances()
        page.run("systemctl restart")
        expect(set(instances()) & {None, *before}, set())
        expect(shell(f"quorate ok-to-stop --host {NODES[0]} n2-1 --config cluster/nodes.json"), 1)
        verdict = subprocess.check_output(["ssh", f"root@{NODES[0]}", "quorate ok-to-stop n1-2 --wait"], text=True)
        expect(verdict.splitlines()[0], "ok to stop n1-1 and n1-2")
        follow_steps(page.take("init add 10.0.0.4"))
        check_shares(load.client, NODES[3], 2)
        follow_steps(page.take("--nodes-per-host 17").replace("per-host 17", "per-host 3"))
        check_shares(load.client, NODES[0], 3)
        expect(shell(page.take("--remove n1-17").replace("n1-17", "n1-3").replace(":9017", ":9003")), 0)
        file = Path("cluster/hosts.json")
        hosts = json.loads(file.read_text())
        file.write_text(json.dumps(hosts | {"nodes": [it for it in hosts["nodes"] if it["id"] != "n1-3"]}))
        follow_steps(page.take("init update"))
        expect(len(instances()), 9)
        move_to_one_process(page.take("init update"))
        expect(shell(f"ssh root@{NODES[0]} systemctl start quorate-backup"), 0)
    expect(page.blocks, [])


class Writes:
    """Writes of distinct keys, each sent once, through the proxies in turn."""

    def __init__(self, client: Client, proxies: list[str]) -> None:
        """Prepare the writes without starting them."""
        self.client, self.proxies = client, proxies
        self.acknowledged: list[str] = []
        self.stop = threading.Event()

    def run(self) -> None:
        """Write until stopped. The proxy on the first host is not used again once it has failed."""
        number = 0
        while not self.stop.wait(0.02):
            number += 1
            key, proxy = f"key{number}", self.proxies[number % len(self.proxies)]
            try:
                if self.client.redis(f"SET {key} {key}", host=proxy) == "+OK":
                    self.acknowledged.append(key)
            except OSError:
                if proxy == NODES[0]:
                    self.proxies.remove(proxy)

    def wait_for_more(self) -> None:
        """Wait until further writes have succeeded."""
        count = len(self.acknowledged) + 20
        eventually("writes succeed", lambda: len(self.acknowledged) > count)


def destroy(host: str) -> None:
    """Drop all packets to a host, kill its processes, and delete its files."""
    # The address becomes a neighbor that never responds. A blackhole route would fail connections at once.
    cut_off = f"""
        ip link add dead type veth peer name unused && ip link set dead up && ip link set unused up
        ip neighbor add {host} lladdr 02:00:00:00:00:01 dev dead
        ip route add {host} dev dead table local src {PROXY}"""
    expect(shell(cut_off), 0)
    erase(host)


def erase(host: str) -> None:
    """Kill the processes of a host, and delete its files."""
    for file in Path(f"hosts/{host}/home").glob("*.pid"):
        pid = file.read_text().strip()
        for process in (pid, *children(pid)):
            with suppress(ProcessLookupError):
                os.kill(int(process), signal.SIGKILL)
    shutil.rmtree(f"hosts/{host}")


def children(pid: str) -> list[str]:
    """Return the children of a process, such as the workers of HAProxy."""
    found = []
    for status in Path("/proc").glob("[0-9]*/status"):
        with suppress(OSError):
            if f"\nPPid:\t{pid}\n" in status.read_text():
                found.append(status.parent.name)
    return found


def follow_replacement() -> None:
    """Destroy the first host with its proxy and follower under load, replace it, and look for every write."""
    page, new = Page("docs/operations/replace-a-host.md"), NODES[3]
    follow_steps(page.take("--proxy-port"))
    client = Client(9000, 6378)
    for proxy in NODES[:2]:
        wait_for_proxy(client, proxy)
    writes = Writes(client, NODES[:2])
    with ThreadPoolExecutor() as threads:
        result = threads.submit(writes.run)
        try:
            eventually("the archive has a base", lambda: archive_complete_s() > 1)
            writes.wait_for_more()
            destroy(NODES[0])
            writes.wait_for_more()
            expect(shell(". cluster/client/profile; quorate put cat meow --timeout 30s"), 0)
            follow_steps(page.take("init replace"))
            wait_for_proxy(client, new)
            writes.proxies.append(new)
            writes.wait_for_more()
        finally:
            writes.stop.set()
            result.result()
    stopped_s, keys = time.time(), writes.acknowledged
    for start in range(0, len(keys), 100):
        part = keys[start : start + 100]
        expect(client.redis(f"EXISTS {' '.join(part)}", host=new), f":{len(part)}")
    wait_for_archive(new, stopped_s)
    page.run("quorate-backup")
    (backup,) = Path(f"hosts/{new}/var/backups/quorate").glob("*.jsonl")
    values = {it.get("key"): it.get("value") for it in map(json.loads, backup.read_text().splitlines())}
    expect([key for key in keys if values.get(key) != key], [])
    expect(shell(f"ssh root@{new} 'systemctl start quorate-verify && quorate status --check'"), 0)
    expect((page.blocks, [it is not None for it in instances()]), ([], [True] * 6))
    sys.stdout.write(f"guide: replaced a host, and lost none of {len(keys)} writes\n")


def follow_other_replacements() -> None:
    """Replace a running host, and then its successor with a new machine at the same address."""
    follow_steps(Page("docs/operations/replace-a-host.md").take("--proxy-port"))
    client, new = Client(9000, 6378), NODES[3]
    wait_for_proxy(client, NODES[1])
    expect(client.redis("SET cat meow", host=NODES[1]), "+OK")
    eventually("the archive has a base", lambda: archive_complete_s() > 1)
    for old, options in ((NODES[0], "--running"), (new, "")):
        if old == new:
            erase(old)
        follow_steps(f"quorate init replace {old} {new} {options}")
        wait_for_proxy(client, new)
        expect(client.redis("EXISTS cat", host=new), ":1")
        wait_for_archive(new, time.time())
        expect(shell(f"ssh root@{new} 'systemctl start quorate-verify && quorate status --check'"), 0)
        expect((services(NODES[0]), [it is not None for it in instances()]), ([], [True] * 6))
    sys.stdout.write("guide: replaced a running host, and a host at its old address\n")


def wait_for_archive(host: str, since_s: float) -> None:
    """Wait until a follower has archived what was written before `since_s`, which no earlier one reports."""
    eventually("the new follower has caught up", lambda: archive_complete_s(host) > since_s)


def wait_for_proxy(client: Client, host: str) -> None:
    """Wait until a proxy serves both protocols."""
    eventually(f"{host} serves Redis", lambda: client.redis("PING", host=host) == "+PONG")
    eventually(f"{host} serves HTTP", lambda: client.put(host) == HTTPStatus.NO_CONTENT)


def main() -> None:
    """Enter the namespaces, and prepare the addresses and the commands."""
    pages = {
        "deploy": follow_guide,
        "replace-a-host": follow_replacement,
        "other-replacements": follow_other_replacements,
        "large-hosts": follow_large_hosts,
    }
    names = [it for it in sys.argv[1:] if it != "--inside"] or ["deploy", "replace-a-host"]
    if not pages.keys() >= set(names):
        sys.exit(__doc__)
    if "--inside" not in sys.argv:
        if os.geteuid() != 0 or subprocess.run([*NAMESPACES, "true"], check=False).returncode != 0:
            if os.environ.get("CI") == "true":
                sys.exit("FAILED: the deployment guide needs root and namespaces; with CI=false it is skipped")
            sys.stdout.write("skipped: the deployment guide, which needs root and namespaces\n")
            return
        os.environ["QUORATE_BIN"] = str(Path(os.environ["QUORATE_BIN"]).resolve())
        for name in names:
            with tempfile.TemporaryDirectory() as work:
                command = [*NAMESPACES, sys.executable, str(Path(__file__).resolve()), "--inside", name]
                expect(subprocess.run(command, cwd=work, check=False).returncode, 0)
        return
    # On a disk that all hosts share, writing their copies of the binary would stall the syncs of every node at once.
    subprocess.run(["mount", "--types", "tmpfs", "hosts", Path.cwd()], check=True)
    os.chdir(Path.cwd())
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["ip", "address", "add", f"{PROXY}/24", "dev", "lo"], check=True)
    commands = Path.cwd() / "commands"
    commands.mkdir()
    (commands / "quorate").symlink_to(os.environ["QUORATE_BIN"])
    for name in ("ssh", "scp", "systemctl"):
        (commands / name).symlink_to(ROOT / "scripts/lib/fake-hosts")
    os.environ.update(PATH=f"{commands}:{os.environ['PATH']}:/usr/sbin", HOSTS=str(Path.cwd() / "hosts"))
    try:
        pages[names[0]]()
    except BaseException:
        for log in Path("hosts").glob("*/home/*.log"):
            sys.stderr.write(f"--- {log.name}\n{log.read_text()[-2000:]}")
        raise


if __name__ == "__main__":
    main()
