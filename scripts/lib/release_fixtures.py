"""Record the fixtures of one release. Run it through scripts/record-release."""

from __future__ import annotations

import argparse
import gzip
import json
import lzma
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import zlib
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Any

import release_clients as clients
from release_clients import Contents, Writer
from release_nodes import Cluster, key_path, wait_until
from stored_states import Directory, committed_writes, stored_states

if TYPE_CHECKING:
    from collections.abc import Callable

# The states that the directories of a cluster must contain after a crash under load, from these levels on.
CRASH_STATES = {
    "snapshots": 1,
    "tombstones": 1,
    "expired values": clients.TTL_LEVEL,
    "open promises": clients.CONDITIONS_LEVEL,
    "siblings": clients.SIBLINGS_LEVEL,
    "locks": clients.TRANSACTIONS_LEVEL,
    "unapplied journal": clients.TRANSACTIONS_LEVEL,
    "streams": clients.STREAMS_LEVEL,
    "pages": clients.STREAMS_LEVEL,
    "idempotency markers": clients.IDEMPOTENCY_LEVEL,
}
OUTAGE_STATES = {"required hints": 1, "pending writes": clients.PENDING_WRITES_LEVEL}
IMPORT_STATES = {"import ledger": clients.EXPORT_LEVEL, "import marked as unfinished": 8}
COPY_TEXTS = {
    "expires-in-the-copy": clients.TTL_LEVEL,
    '"siblings"': clients.SIBLINGS_LEVEL,
    "vnd.quorate.stream": clients.STREAMS_LEVEL,
    '"part"': clients.STREAMS_LEVEL,
}
SLOPPY = "w=1&sloppy=true"
MIN_WRITES = 4
IMPORTED_KEYS = 600
SHORT_TTL_MS = 45_000
# A shorter host name would be found in any data.
MIN_HOST_NAME_BYTES = 5


def states_at(level: int, states: dict[str, int]) -> set[str]:
    """Select the states that a cluster at this level can have."""
    return {state for state, lowest in states.items() if level >= lowest}


def read_directories(cluster: Cluster, below: str = "") -> list[Directory]:
    """Read the data directories, or a backup in each."""
    return [Directory(cluster.folder / name / below) for name in cluster.nodes]


def require(states: set[str], directories: list[Directory]) -> None:
    """Fail unless the directories contain these states."""
    if missing := states - stored_states(directories):
        raise SystemExit(f"the data lacks these states: {sorted(missing)}")


def require_in_copy(level: int, lines: bytes) -> None:
    """Fail unless an export or a cluster backup has each kind of line that the level can have."""
    for text in states_at(level, COPY_TEXTS):
        assert text.encode() in lines, f"a copy lacks {text}"


def write_all_kinds(cluster: Cluster, name: str, level: int, part: str) -> Contents:
    """Write every kind of data through one node, and wait for pages, which the nodes write in the background."""
    contents = clients.write_all_kinds(cluster.nodes[name], level, part)
    if level >= clients.STREAMS_LEVEL:
        wait_until("there are pages", lambda: "pages" in stored_states(read_directories(cluster)))
    return contents


def crash_under_load(cluster: Cluster, writers: list[Writer], states: set[str]) -> list[list[Contents]]:
    """Kill all nodes at a moment when their data has these states, and return the outcomes of each writer."""
    for writer in writers:
        writer.start()
    wait_until("all clients write", lambda: all(writer.acknowledged >= MIN_WRITES for writer in writers))

    directories = read_directories(cluster)

    def pause_in_states() -> bool:
        # Some states last for a millisecond, so look at the files while nothing can change them.
        cluster.pause()
        for directory in directories:
            directory.catch_up()
        if states <= stored_states(directories):
            return True
        cluster.resume()
        return False

    wait_until(f"the data has {sorted(states)}", pause_in_states, interval_seconds=0.002)
    assert any(writer.thread.is_alive() for writer in writers), "the load has ended before the crash"
    cluster.end()
    require(states, read_directories(cluster))

    outcomes = [writer.outcomes() for writer in writers]
    # The client of a committed transaction may have no reply, but losing that transaction would still be wrong.
    for _, write in committed_writes(directories):
        state = {"value": write.contents()[1].decode("latin-1")}
        for choices in outcomes:
            if choices[-1].get(write.key.decode("latin-1")) == state:
                del choices[:-1]
    return outcomes


def stored_layout(cluster: Cluster) -> dict[str, Any]:
    """Return the layout in the directory of n1, as the release reads it from a copy, while its peers are down."""
    with (
        tempfile.TemporaryDirectory() as folder,
        Cluster(cluster.binary, Path(folder), len(cluster.nodes), cluster.settings, redis=False) as copy,
    ):
        subprocess.run(["cp", "-r", cluster.folder / "n1", folder], check=True)
        copy.start("n1")
        wait_until("the copy responds", lambda: copy.nodes["n1"].call("GET", "/admin/layout"))
        layout: dict[str, Any] = json.loads(copy.nodes["n1"].call("GET", "/admin/layout").body)
        return layout


def wait_until_down(cluster: Cluster, *names: str) -> None:
    """Wait until n1 has marked these peers down."""

    def are_down() -> bool:
        peers = json.loads(cluster.nodes["n1"].call("GET", "/debug/peers").body)
        return all(peers[name]["state"] == "down" for name in names)

    wait_until(f"{names} are down", are_down)


def archived_until_ms(archive: Path) -> int:
    """Return the time up to which an archive with a base is complete, or 0."""
    files = sorted(archive.glob("changes-*.gz"))
    if not files:
        return 0
    # Only the first gzip member is the header.
    header = json.loads(zlib.decompressobj(wbits=31).decompress(files[-1].read_bytes()))
    return int(header["chain"]["complete"], 16) >> 16 if header["base"] else 0


def wait_until_archived(archive: Path) -> None:
    """Wait until an archive has a whole second after all writes so far."""
    target_ms = time.time() * 1000 + 2000
    wait_until("the archive is complete", lambda: archived_until_ms(archive) > target_ms)


@dataclass
class Recorder:
    """Runs the scenarios with the binary of one release."""

    binary: Path
    previous_binary: Path | None
    level: int
    work: Path
    output: Path

    def cluster(self, size: int = 3, level: int | None = None, **settings: object) -> Cluster:
        """Configure a cluster for the features of `level`, which by default is that of the release."""
        level = level or self.level
        if level >= clients.STREAMS_LEVEL:
            settings["redis_collection_record_bytes"] = 4096
        if level >= clients.IDEMPOTENCY_LEVEL:
            settings["idempotency_ttl_s"] = 30 * 24 * 3600
        folder = Path(tempfile.mkdtemp(dir=self.work))
        return Cluster(self.binary, folder, size, settings, redis=level >= clients.REDIS_LEVEL)

    def pack(self, name: str, cluster: Cluster, paths: list[str], expected: dict[str, Any]) -> None:
        """Write the fixture NAME.tar.xz, with these paths of the cluster's folder and expected.json."""
        states = sorted(expected.get("states", []))
        expected = {"nodes": len(cluster.nodes), "settings": cluster.settings} | expected | {"states": states}
        (cluster.folder / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")
        # Segments are mostly zeros. The owner's name is not for the repository.
        options = ["--sparse", "--hole-detection=raw", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]
        command = ["tar", "--create", "--file=-", *options, "expected.json", *paths]
        packed = subprocess.run(command, cwd=cluster.folder, check=True, stdout=subprocess.PIPE).stdout
        for private in (str(self.work), str(self.binary), socket.gethostname()):
            assert len(private) < MIN_HOST_NAME_BYTES or private.encode() not in packed, f"{name} has {private}"
        self.output.mkdir(parents=True, exist_ok=True)
        target = self.output / f"{name}.tar.xz"
        # Unlike gzip, xz finds the repetitions between replicas.
        target.write_bytes(lzma.compress(packed))
        sys.stdout.write(f"{self.output.name}/{target.name}: {target.stat().st_size} bytes {states}\n")

    def pack_directories(self, name: str, cluster: Cluster, expected: dict[str, Any]) -> None:
        """Write a fixture with the data directories."""
        assert not cluster.running
        self.pack(name, cluster, list(cluster.nodes), expected)

    def crash(self) -> None:
        """Record every kind of data, and the unfinished requests of a crash."""
        with self.cluster() as cluster:
            cluster.start_all()
            nodes = list(cluster.nodes.values())
            keys = write_all_kinds(cluster, "n1", self.level, "first")
            for node in nodes:
                node.call("POST", "/admin/snapshot")
            keys |= write_all_kinds(cluster, "n2", self.level, "second")
            keys |= clients.change_values(nodes[2], "first")
            expected: dict[str, Any] = {"keys": keys}
            if self.level >= clients.IDEMPOTENCY_LEVEL:
                path = key_path("idempotent", "add=5")
                reply = nodes[0].call("POST", path, headers={"Quorate-Idempotency-Key": "once"}).body
                keys["idempotent"] = {"value": reply}
                now_s = int(time.time())
                expected["idempotent"] = {"path": path, "key": "once", "reply": reply, "time_s": now_s}
            states = states_at(self.level, CRASH_STATES)
            outcomes = crash_under_load(cluster, clients.writers(nodes, self.level), states)
            self.pack_directories("crash", cluster, expected | {"outcomes": outcomes, "states": states})

    def outage(self) -> None:
        """Record acknowledged writes that only the hints of n1 have."""
        # With two replicas of each key, n1 is the fallback for a third of them.
        with self.cluster(n=2) as cluster:
            cluster.start_all()
            node = cluster.nodes["n1"]
            keys = clients.write_values(node, self.level, "first") | clients.write_values(node, self.level, "second")
            cluster.run("converge", "--wait")
            cluster.end("n2", "n3")
            wait_until_down(cluster, "n2", "n3")
            keys |= clients.change_values(node, "first", SLOPPY) | clients.change_values(node, "second", SLOPPY)
            for number in range(12):
                keys |= clients.put(node, f"outage/{number}", "new", SLOPPY)
            writers = [clients.value_writer(node, f"load/{number}", SLOPPY) for number in range(4)]
            states = states_at(self.level, OUTAGE_STATES)
            outcomes = crash_under_load(cluster, writers, states)
            self.pack_directories("outage", cluster, {"keys": keys, "outcomes": outcomes, "states": states})

    def layout_change(self) -> None:
        """Record a change from two replicas to three, which waits for n3."""
        with self.cluster(n=2) as cluster:
            cluster.start_all()
            node = cluster.nodes["n1"]
            keys = write_all_kinds(cluster, "n1", self.level, "first")
            cluster.run("converge", "--wait")
            cluster.end("n3")
            wait_until_down(cluster, "n3")
            cluster.run("layout", "change", "--n", "3", "--yes")
            keys |= clients.change_values(node, "first", SLOPPY)
            writers = [clients.value_writer(node, f"load/{number}", SLOPPY) for number in range(4)]
            outcomes = crash_under_load(cluster, writers, set())
            layout = stored_layout(cluster)
            assert layout["state"] == "changing", layout
            states = ["unfinished layout change"]
            self.pack_directories("layout-change", cluster, {"keys": keys, "outcomes": outcomes, "states": states})

    def suspension(self) -> None:
        """Record a suspended member, which has values whose tombstones the others have purged."""
        with self.cluster() as cluster:
            cluster.start_all()
            nodes = list(cluster.nodes.values())
            keys = write_all_kinds(cluster, "n1", self.level, "first")
            cluster.run("converge", "--wait")
            cluster.end("n3")
            wait_until_down(cluster, "n3")
            keys |= clients.change_values(nodes[0], "first")
            cluster.run("layout", "suspend", "n3")

            def is_purged() -> bool:
                *members, suspended = read_directories(cluster)
                key = b"first/value/9"
                assert not suspended.records[key].is_tombstone()
                return all("purged tombstones" in member.states_of(member.records[key]) for member in members)

            wait_until("the tombstones are purged", is_purged)
            outcomes = crash_under_load(cluster, clients.writers(nodes[:2], self.level), set())
            layout = stored_layout(cluster)
            assert layout["suspended"] == ["n3"], layout
            states = ["suspended member", "purged tombstones"]
            self.pack_directories("suspension", cluster, {"keys": keys, "outcomes": outcomes, "states": states})

    def unfinished_upgrade(self) -> None:
        """Record a cluster that the previous release has founded, and that is still at its level."""
        assert self.previous_binary
        level = level_of(self.previous_binary, self.work)
        with self.cluster(level=level) as cluster:
            cluster.binary = self.previous_binary
            cluster.start_all()
            nodes = list(cluster.nodes.values())
            keys = write_all_kinds(cluster, "n1", level, "first")
            cluster.end(how=signal.SIGTERM)
            cluster.binary = self.binary
            cluster.start_all()
            keys |= clients.change_values(nodes[1], "first")
            states = states_at(level, CRASH_STATES) - {"snapshots"}
            outcomes = crash_under_load(cluster, clients.writers(nodes, level), states)
            assert cluster.level() == level < self.level
            states.add(f"unfinished upgrade from level {level}")
            self.pack_directories("unfinished-upgrade", cluster, {"keys": keys, "outcomes": outcomes, "states": states})

    def interrupted_import(self) -> None:
        """Record an import that was killed, and its input."""
        with self.cluster(size=1) as cluster:
            cluster.start_all()
            node = cluster.nodes["n1"]
            values = {f"imported/{number}": str(number) for number in range(IMPORTED_KEYS)}
            version = clients.put(node, "source", "")["source"]
            assert version
            keys = clients.delete(node, "source")
            entries = {"deleted": "must stay deleted"} | values
            lines = [json.dumps(version | {"key": key, "value": value}) + "\n" for key, value in entries.items()]
            (cluster.folder / "earlier.jsonl").write_text(lines[0])
            (cluster.folder / "input.jsonl").write_text("".join(lines))
            # Only the ledger keeps the next import from bringing this key back.
            cluster.run("import", "earlier.jsonl")
            node.call("GET", key_path("deleted"))
            keys |= clients.delete(node, "deleted")

            def imported() -> list[str]:
                stored = read_directories(cluster)[0].records
                return [key for key in values if key.encode() in stored]

            process = cluster.command("import", "input.jsonl")
            wait_until("the import writes", imported, interval_seconds=0.001)
            process.kill()
            cluster.end()
            assert process.wait() == -signal.SIGKILL, "the import has finished"
            assert len(imported()) < len(values), "all keys were imported"
            states = states_at(self.level, IMPORT_STATES)
            require(states, read_directories(cluster))
            keys |= {key: {"value": value} for key, value in values.items()}
            expected = {"keys": keys, "states": states | {"interrupted import"}}
            self.pack("interrupted-import", cluster, ["n1", "input.jsonl"], expected)

    def copies(self) -> None:
        """Record the node backups, an export, a cluster backup and an archive of the same contents."""
        with self.cluster() as cluster:
            cluster.start_all()
            nodes = list(cluster.nodes.values())
            keys = write_all_kinds(cluster, "n1", self.level, "first")
            if self.level >= clients.STREAMS_LEVEL:
                keys |= clients.write_huge_list(nodes[0], "first/huge")
            # The other backups then have only a log.
            nodes[0].call("POST", "/admin/snapshot")
            has_archive = self.level >= clients.ARCHIVE_LEVEL
            if has_archive:
                # The first part is then in the base, and the second in the files of changes.
                follower = cluster.command("backup", "--follow", "archive")
                wait_until_archived(cluster.folder / "archive")
            keys |= write_all_kinds(cluster, "n2", self.level, "second")
            keys |= clients.change_values(nodes[2], "first")
            if self.level >= clients.TTL_LEVEL:
                keys |= clients.put(nodes[0], "expires-in-the-copy", "expired", f"ttl_ms={SHORT_TTL_MS}")
            if has_archive:
                wait_until_archived(cluster.folder / "archive")
                follower.send_signal(signal.SIGINT)
                assert follower.wait() == 0
                if self.level >= clients.STREAMS_LEVEL:
                    bases = (cluster.folder / "archive").glob("base-*.jsonl.gz")
                    assert any(b'"page"' in gzip.decompress(base.read_bytes()) for base in bases), "no base has pages"
            cluster.run("converge", "--wait")

            for node in nodes:
                node.call("POST", "/admin/backup?dir=backup")
            in_flight = {"tombstones", "expired values", "open promises", "locks", "unapplied journal"}
            states = states_at(self.level, CRASH_STATES) - in_flight - {"idempotency markers"}
            require(states, read_directories(cluster, "backups/backup"))
            files = {"archive": "archive"} if has_archive else {}
            if self.level >= clients.EXPORT_LEVEL:
                cluster.run("export", "--compact", "--output", "export.jsonl.gz")
                cluster.run("backup", "--all", "backup.jsonl")
                require_in_copy(self.level, (cluster.folder / "backup.jsonl").read_bytes())
                require_in_copy(self.level, gzip.decompress((cluster.folder / "export.jsonl.gz").read_bytes()))
                files |= {"export": "export.jsonl.gz", "cluster-backup": "backup.jsonl"}
                # A test right after this script would otherwise race with the expiry.
                path = key_path("expires-in-the-copy")
                wait_until("the value expires", lambda: nodes[0].request("GET", path).status == HTTPStatus.NOT_FOUND, 1)

            backups = [f"{name}/backups/backup" for name in cluster.nodes]
            self.pack("node-backups", cluster, backups, {"keys": keys, "states": states})
            for name, path in files.items():
                self.pack(name, cluster, [path], {"keys": keys})

    def scenarios(self) -> list[Callable[[], None]]:
        """List the scenarios that the release supports."""
        result = [self.crash, self.outage, self.copies]
        if self.level >= clients.LAYOUT_LEVEL:
            result.append(self.layout_change)
        if self.level >= clients.EXPORT_LEVEL:
            result.append(self.interrupted_import)
        if self.level >= clients.SUSPENSION_LEVEL:
            result.append(self.suspension)
        if self.previous_binary:
            result.append(self.unfinished_upgrade)
        return result


def level_of(binary: Path, work: Path) -> int:
    """Return the level at which a new cluster of this binary runs."""
    with Cluster(binary, Path(tempfile.mkdtemp(dir=work)), 1, {}, redis=False) as cluster:
        cluster.start_all()
        return cluster.level()


def main() -> None:
    """Record the scenarios that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--previous", help="the binary of the release before")
    parser.add_argument("binary", type=Path)
    parser.add_argument("output", type=Path)
    parser.add_argument("scenarios", nargs="*")
    options = parser.parse_args()

    # After a failure, this directory stays, with the logs.
    work = Path(tempfile.mkdtemp(prefix="record-release-"))
    binary = options.binary.resolve()
    level = level_of(binary, work)
    version = subprocess.run([binary, "--version"], check=True, capture_output=True, text=True).stdout
    # Two releases have the version 0.1.0.
    name = f"{version.split()[1].partition('+')[0]}-level-{level}"
    previous = Path(options.previous).resolve() if options.previous else None
    recorder = Recorder(binary, previous, level, work, options.output / name)
    scenarios = {scenario.__name__.replace("_", "-"): scenario for scenario in recorder.scenarios()}
    if unknown := set(options.scenarios) - set(scenarios):
        parser.error(f"{name} has the scenarios {list(scenarios)}, but not {sorted(unknown)}")
    for scenario in options.scenarios or scenarios:
        sys.stdout.write(f"{name}: {scenario}, in {work}\n")
        scenarios[scenario]()
    shutil.rmtree(work)


if __name__ == "__main__":
    main()
