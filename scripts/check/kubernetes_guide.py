"""Run the commands of docs/operations/kubernetes.md against a real control plane, with the pods as local processes.

scripts/check/helm prepares the working directory and the namespaces. Its arguments select from PARTS.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import shutil
import socket
import ssl
import subprocess
import sys
import textwrap
import threading
import time
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import TYPE_CHECKING

from control_plane import ControlPlane, Object
from helm_rendering import POD_VALUES, expect, selects, write_parent
from pod_runner import PodRunner
from private_network import configure

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

ROOT = Path(__file__).resolve().parents[2]
TIMEOUT_SECONDS = 180
SERVICE = "quorate.quorate"
NODES = [f"quorate-{number}" for number in range(3)]
PODS = "/api/v1/namespaces/quorate/pods"
KUBECTL = "kubectl -n quorate"
HELM_OPTIONS = "quorate deploy/helm -n quorate -f values.yaml"
# Zone a has the most room, so the scheduler would fill it first.
MACHINES = {"a1": 64, "a2": 64, "a3": 64, "b1": 8, "c1": 8}
FAST = {"minReadySeconds": 1, "config": {"shutdown_delay_s": 1}}


def eventually(what: str, holds: Callable[[], object]) -> None:
    """Wait for a condition."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with suppress(OSError, HTTPException):
            if holds():
                return
        time.sleep(0.3)
    sys.exit(f"FAILED: not in time: {what}")


def shell(block: str, variables: dict[str, object] | None = None, *, succeeds: bool = True) -> str:
    """Run commands, and return their output."""
    environment = os.environ | {name: str(value) for name, value in (variables or {}).items()}
    command = ["timeout", str(TIMEOUT_SECONDS), "bash", "-euo", "pipefail", "-c", block]
    with Path("output").open("w+") as output:
        code = subprocess.call(command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    text = Path("output").read_text()
    if (code == 0) != succeeds:
        sys.exit(f"FAILED: exit code {code} from:\n{block}\n{text}")
    return text


def code_blocks(page: str, language: str) -> list[str]:
    """Return the code blocks of a page of the manual."""
    text = (ROOT / "docs/operations" / page).read_text()
    return [textwrap.dedent(it) for it in re.findall(rf"```{language}\n(.*?) *```", text, re.DOTALL)]


class Guide:
    """The page, and the cluster that its commands work on."""

    def __init__(self) -> None:
        """Start the control plane and the pod runner."""
        self.blocks = code_blocks("kubernetes.md", "sh")
        self.unused = set(self.blocks)
        self.api = ControlPlane(Path("control-plane").resolve(), Path(os.environ["KUBECONFIG"]))
        eventually("the API server is ready", self.api.is_ready)
        self.api.start_controllers()
        for name, cores in MACHINES.items():
            self.api.add_machine(name, zone=name[0], cores=cores)
        self.runner = PodRunner(self.api, "quorate", Path(os.environ["PODS"]))
        self.runner.start()
        self.values: Object = {}
        self.set_values(**FAST)

    def run(self, part: str, variables: dict[str, object] | None = None) -> None:
        """Run the first shell block that contains `part`."""
        block = next(it for it in self.blocks if part in it)
        self.unused.discard(block)
        shell(block, variables)

    def set_values(self, **values: object) -> None:
        """Write values.yaml, with the page's examples and these values."""
        self.values |= values
        lines = [f"{name}: {json.dumps(value)}\n" for name, value in self.values.items()]
        examples = [it for it in code_blocks("kubernetes.md", "yaml") if it.startswith(("image:", "networkPolicy:"))]
        Path("values.yaml").write_text("".join([*examples, *lines]))

    def pods(self, name: str = "quorate") -> dict[str, Object]:
        """Return the nodes, or the pods with another name label."""
        pods = self.api.items(f"{PODS}?labelSelector=app.kubernetes.io/name={name}")
        return {it["metadata"]["name"]: it for it in pods}

    def wait_for_nodes(self, count: int) -> None:
        """Wait until the Service has that many nodes, and no other pod is left."""
        eventually(f"{count} nodes", lambda: len(self.runner.endpoints.get(SERVICE, [])) == len(self.pods()) == count)

    def uids(self) -> set[str]:
        """Return the UIDs of the nodes' pods, which change when they are replaced."""
        return {it["metadata"]["uid"] for it in self.pods().values()}

    def connect(self, port: int, pod: str | None = None) -> ssl.SSLSocket:
        """Connect to a pod or the Service, and verify the name of the Service."""
        addresses = self.runner.endpoints[f"{pod}.quorate-nodes.quorate" if pod else SERVICE]
        tls = ssl.create_default_context(cafile="cluster/client/ca.crt")
        return tls.wrap_socket(socket.create_connection((secrets.choice(addresses), port), 30), server_hostname=SERVICE)

    def http(self, method: str, key: str, body: str | None = None, *, with_token: bool = True) -> tuple[int, str]:
        """Send a request to the Service."""
        headers = {"Authorization": f"Bearer {client_token()}"} if with_token else {}
        with closing(HTTPConnection(SERVICE, 9001)) as connection:
            connection.sock = self.connect(9001)
            connection.request(method, f"/kv/{key}", body, headers)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def redis(self, *commands: str) -> str:
        """Send commands to the Service, and return the first line of the last reply."""
        with self.connect(6379) as stream, stream.makefile() as replies:
            stream.sendall("".join(f"{it}\r\n" for it in commands).encode())
            return [replies.readline() for _ in commands][-1].strip()

    def put(self, values: dict[str, str]) -> None:
        """Write keys."""
        for key, value in values.items():
            expect(self.http("PUT", f"{key}?timeout_ms=10000", value), (HTTPStatus.NO_CONTENT, ""))

    def expect_values(self, values: dict[str, str | None]) -> None:
        """Check keys. `None` stands for a missing one."""
        for key, value in values.items():
            status, body = self.http("GET", f"{key}?timeout_ms=10000")
            expect((key, None if status == HTTPStatus.NOT_FOUND else body), (key, value))

    def certificates(self) -> set[bytes | None]:
        """Return the certificates that the nodes present."""
        found = set()
        for pod in NODES:
            with self.connect(9001, pod) as stream:
                found.add(stream.getpeercert(binary_form=True))
        return found

    def remove_cluster(self) -> None:
        """Uninstall the release, and delete the volumes of its nodes."""
        shell(f"helm uninstall quorate -n quorate; {KUBECTL} delete pvc {' '.join(f'data-{it}' for it in NODES)}")
        eventually("the follower has stopped", lambda: not self.pods("quorate-follower"))
        self.wait_for_nodes(0)


def client_token() -> str:
    """Return the token for applications."""
    return Path("cluster/client/token").read_text().strip()


def install(guide: Guide) -> None:
    """Install the chart, and check what it promises by default."""
    guide.run("quorate init quorate-0")
    eventually("pods can be created", lambda: guide.api.items("/api/v1/namespaces/quorate/serviceaccounts"))
    expect("violates PodSecurity" in shell(f"{KUBECTL} run root --image=quorate", succeeds=False), expected=True)
    guide.run("/quorate status")
    guide.wait_for_nodes(3)

    pods = [it["spec"] for it in guide.pods().values()]
    expect(sorted(it["nodeName"][0] for it in pods), ["a", "b", "c"])
    resources = pods[0]["containers"][0]["resources"]
    expect((resources["requests"]["memory"], resources["limits"]["memory"]), ("2Gi", "2Gi"))

    guide.put({"cat": "meow"})
    expect(guide.http("GET", "cat", with_token=False)[0], HTTPStatus.UNAUTHORIZED)
    expect(guide.redis("EXISTS cat").split()[0], "-NOAUTH")
    eventually("Redis clients see the key", lambda: guide.redis(f"AUTH {client_token()}", "EXISTS cat") == ":1")
    token = shell(f"{KUBECTL} get secret quorate-client -o go-template='{{{{.data.token | base64decode}}}}'")
    expect(token.strip(), client_token())


def settings(guide: Guide) -> None:
    """Check other values, the guard against a changed layout, and whom the network policies admit."""
    others = {
        "fullnameOverride": "a-name-of-28-characters-long",
        "backup": {"enabled": True, "storage": {"className": "slow"}},
        "restore": {"asOf": 1800000000, "dryRun": True, "prefix": "$(POD_NAME)", "db": 0},
        "spread": {"hosts": "preferred", "zones": "required"},
        "redis": {"enabled": False},
        "service": {"type": "LoadBalancer", "annotations": {"a": "b"}},
        "env": [{"name": "QUORATE_THREADS", "value": "2"}],
        "podAnnotations": {"a": "b"},
        "serviceAccount": {"create": True},
        "follower": POD_VALUES,
        "nodeSelector": {"a": "b"},
        "tolerations": [{"operator": "Exists"}],
        "imagePullSecrets": [{"name": "registry"}],
        "networkPolicy": {"egress": [{"ports": [{"port": 5353, "protocol": "UDP"}]}]},
    }
    Path("others.json").write_text(json.dumps(POD_VALUES | others))
    # With this label, the API server also checks pod templates.
    shell("kubectl label namespace quorate pod-security.kubernetes.io/warn=restricted")
    create = "kubectl create --dry-run=server --warnings-as-errors -o yaml -f -"
    accepted = shell(f"helm template {HELM_OPTIONS} -f others.json | {create}")
    arguments = ["--dry-run", "--prefix=$$(POD_NAME)", "--db=0", "--as-of=1800000000", "/backups/archive"]
    expect(" - ".join(arguments) in " ".join(accepted.split()), expected=True)

    rejected = shell(f"helm upgrade {HELM_OPTIONS} --set replicas=4,initialReplicas=4", succeeds=False)
    expect("initialReplicas cannot be changed" in rejected, expected=True)

    policies = [it["spec"] for it in guide.api.items("/apis/networking.k8s.io/v1/namespaces/quorate/networkpolicies")]

    def open_ports(namespace: str, source: str, target: str = "quorate") -> set[int]:
        applied = [it for it in policies if selects(it["podSelector"], {"app.kubernetes.io/name": target})]
        assert any("Ingress" in it["policyTypes"] for it in applied), f"{target} is open to all"
        own = {"matchLabels": {"kubernetes.io/metadata.name": "quorate"}}
        return {
            port["port"]
            for policy in applied
            for rule in policy.get("ingress", [])
            for peer in rule["from"]
            if selects(peer.get("namespaceSelector", own), {"kubernetes.io/metadata.name": namespace})
            and selects(peer.get("podSelector", {}), {"app.kubernetes.io/name": source})
            for port in rule["ports"]
        }

    for source in "quorate", "quorate-follower", "quorate-backup", "quorate-restore":
        expect((open_ports("quorate", source), open_ports("other", source)), ({9001}, set()))
    expect((open_ports("shop", "web"), open_ports("monitoring", "prometheus")), ({9001, 6379}, {9001}))
    expect((open_ports("quorate", "web"), open_ports("shop", "web", "quorate-follower")), (set(), set()))


@contextmanager
def prometheus() -> Iterator[None]:
    """Run Prometheus with the documented configuration. At the end, it must have one healthy target for each node."""
    config = next(it for it in code_blocks("monitoring.md", "yaml") if "kubernetes_sd_configs" in it)
    for documented, actual in {
        "/etc/prometheus/quorate-token": "cluster/monitoring.token",
        "/etc/prometheus/quorate-ca.crt": "cluster/tls/ca.crt",
        "- role: pod\n": f"- role: pod\n        kubeconfig_file: {os.environ['KUBECONFIG']}\n",
    }.items():
        config = config.replace(documented, actual)
    Path("prometheus.yml").write_text(f"global: {{scrape_interval: 2s}}\n{config}")

    def targets() -> list[tuple[str, str]]:
        with closing(HTTPConnection("127.0.0.1", 9090)) as connection:
            connection.request("GET", "/api/v1/targets")
            response = connection.getresponse()
            active = json.load(response)["data"]["activeTargets"] if response.status == HTTPStatus.OK else []
        return sorted((it["labels"]["instance"], it["health"]) for it in active)

    options = "--config.file=prometheus.yml", "--storage.tsdb.path=metrics", "--web.listen-address=127.0.0.1:9090"
    with Path("prometheus.log").open("w") as log, subprocess.Popen(["prometheus", *options], stderr=log) as process:
        try:
            yield
            eventually("Prometheus scrapes each node once", lambda: targets() == [(it, "up") for it in NODES])
        finally:
            process.kill()


@contextmanager
def writes(guide: Guide) -> Iterator[None]:
    """Write through the Service, without retries. No write may fail."""
    results: list[object] = []
    stop = threading.Event()

    def write() -> None:
        while not stop.wait(0.1):
            try:
                results.append(guide.http("PUT", "load?timeout_ms=10000", "value"))
            except (OSError, HTTPException, KeyError) as error:  # noqa: PERF203
                results.append(error)

    thread = threading.Thread(target=write, daemon=True)
    thread.start()
    yield
    stop.set()
    thread.join()
    expect(set(results), {(HTTPStatus.NO_CONTENT, "")})


def renewal(guide: Guide) -> None:
    """Renew the certificates and replace the operator token while clients write. No process restarts."""
    before, certificates = guide.uids(), guide.certificates()
    eventually("the follower has started", restorable)
    shell("quorate init rotate operator; quorate init revoke operator")
    with writes(guide):
        guide.run("init renew")
        eventually("the certificates are renewed", lambda: not certificates & guide.certificates())
        for pod in *NODES, "quorate-follower":
            shell(f"until grep 'reloaded the changed tokens' pods/{pod}/log; do sleep 1; done")
    shell(f"{KUBECTL} exec quorate-0 -- /quorate ok-to-stop quorate-0 --wait")
    wait_for_archive(next_second())
    expect(guide.uids(), before)


def rollout(guide: Guide) -> None:
    """Change a setting while a drained node has no machine, and clients write. The rollout must wait for that node."""
    before, first_exit = guide.uids(), len(guide.runner.exit_codes)
    machines = " ".join(MACHINES)
    guide.set_values(config={"shutdown_delay_s": 2, "max_value_bytes": "1KiB"})
    with writes(guide):
        shell(f"kubectl cordon {machines}")
        guide.run("kubectl drain", {"machine": guide.pods()["quorate-0"]["spec"]["nodeName"]})
        shell(f"helm upgrade {HELM_OPTIONS}")
        eventually("the rollout has begun", lambda: "deletionTimestamp" in guide.pods()["quorate-2"]["metadata"])
        time.sleep(10)  # longer than a hook needs to give up
        shell(f"{KUBECTL} exec quorate-1 -- /quorate probe --node quorate-2.quorate-nodes.quorate:9001")
        shell(f"kubectl uncordon {machines}")
        guide.run("rollout status")
    guide.wait_for_nodes(3)
    expect(before & guide.uids(), set())
    expect(guide.http("PUT", "large", "x" * 2000)[0], HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
    exits = [it for it in guide.runner.exit_codes[first_exit:] if it[0] in NODES]
    expect(exits, [(NODES[it], 0) for it in (0, 2, 1, 0)])

    before = guide.uids()
    shell(f"helm upgrade {HELM_OPTIONS} --set updateStrategy=OnDelete,podLabels.rollout=manual")
    with writes(guide):
        shell("deploy/kubernetes-rollout")
    expect(before & guide.uids(), set())
    guide.set_values(podLabels={"rollout": "manual"})
    guide.run("rollout status")


@prometheus()
def membership(guide: Guide) -> None:
    """Add a node, remove it, and replace a disk. Prometheus must follow the changes."""
    guide.set_values(replicas=4)
    guide.run("init add")
    guide.wait_for_nodes(4)
    expect(len({it["metadata"]["labels"]["controller-revision-hash"] for it in guide.pods().values()}), 1)
    guide.set_values(replicas=3)
    guide.run("--remove")
    guide.wait_for_nodes(3)

    old = guide.pods()["quorate-1"]["status"]["podIP"]
    guide.run("pvc/data-quorate-1")
    eventually("the old pod is out of service", lambda: old not in guide.runner.endpoints[SERVICE])
    guide.wait_for_nodes(3)
    shell(f"{KUBECTL} exec quorate-1 -- /quorate converge --wait")
    guide.expect_values({"cat": "meow"})


def next_second() -> int:
    """Return a Unix time after all earlier writes, and before all later ones."""
    second = int(time.time()) + 1
    eventually("the next second", lambda: time.time() > second)
    return second


def restorable() -> list[range]:
    """Return the times that the follower's archive can restore. There are none before it has started."""
    history = f"{KUBECTL} exec deployment/quorate-follower -- /quorate history --json /backups/archive"
    done = subprocess.run(history.split(), capture_output=True, check=False)
    return [] if done.returncode else [range(it["from"], it["to"] + 1) for it in json.loads(done.stdout)["restorable"]]


def wait_for_archive(second: int) -> None:
    """Wait until a time can be restored."""
    eventually(f"the archive has the time {second}", lambda: any(second in it for it in restorable()))


def archive(guide: Guide) -> None:
    """Undo a mistake and restore a time, across a restart of the follower. Then restore a lost cluster."""
    now = next_second()
    eventually("the archive has caught up", lambda: any(it.stop > now for it in restorable()))
    guide.put({"user/1": "good", "order/1": "old"})
    start = next_second()
    (follower,) = guide.pods("quorate-follower")
    shell(f"{KUBECTL} delete pod {follower}")
    expect(dict(guide.runner.exit_codes)[follower], 0)
    guide.put({"user/1": "bad", "order/1": "new", "order/2": "new"})
    end = next_second()
    wait_for_archive(end)

    guide.run("/quorate undo", {"from": start, "to": end})
    guide.expect_values({"user/1": "good", "order/1": "new", "order/2": "new"})
    guide.run("restore.asOf", {"time": start})
    guide.expect_values({"user/1": "good", "order/1": "old", "order/2": None, "cat": "meow"})

    guide.put({"last": "write"})
    wait_for_archive(next_second())
    guide.remove_cluster()
    guide.run("follower.enabled=false")
    guide.wait_for_nodes(3)
    guide.expect_values({"cat": None})
    guide.run("restore.asOf", {"time": "latest"})
    guide.expect_values({"user/1": "good", "order/1": "old", "order/2": None, "cat": "meow", "last": "write"})
    guide.run("rollout status")
    eventually("the follower runs", lambda: guide.pods("quorate-follower"))


def gitops(guide: Guide) -> None:
    """Apply the rendered chart with a restore repeatedly, as Argo CD does. Only a new id restores again."""
    now = next_second()
    eventually("the archive has caught up", lambda: any(it.stop > now for it in restorable()))
    guide.put({"stock": "archived"})
    second = next_second()
    wait_for_archive(second)
    jobs = "job -l app.kubernetes.io/component=restore"

    def sync(values: str, expected: str) -> None:
        guide.put({"stock": "newer"})
        shell(f"""
            helm template {HELM_OPTIONS} --set restore.asOf={second},restore.overwrite=true,{values} |
                kubectl apply --server-side --force-conflicts -f -
            {KUBECTL} wait {jobs} --for=condition=Complete --timeout={TIMEOUT_SECONDS}s""")
        guide.expect_values({"stock": expected})

    sync("restore.id=first", "archived")
    sync("restore.id=first", "newer")
    shell(f"{KUBECTL} delete {jobs}")
    sync("restore.id=first", "newer")
    sync("restore.id=second", "archived")
    # The second restore has kept the marker of the first, and a changed pod template is no new restore.
    sync("restore.id=first,restore.resources.limits.memory=1Gi", "newer")
    shell(f"{KUBECTL} delete {jobs}")


def upgrade(guide: Guide) -> None:
    """Upgrade an earlier chart in place while clients write. As a dependency, it must not be abandoned."""
    # The hooks must not wait for each other, although the Services remain, as in a namespace that is being deleted.
    shell(f"{KUBECTL} scale statefulset/quorate --replicas=0")
    guide.wait_for_nodes(0)
    guide.remove_cluster()
    guide.values.pop("podLabels", None)
    guide.set_values()
    shell("helm install quorate ./earlier -n quorate -f values.yaml")
    guide.wait_for_nodes(3)
    guide.put({"cat": "meow"})
    before = guide.uids()
    with writes(guide):
        shell(f"""
            helm upgrade quorate deploy/helm -n quorate --reuse-values
            {KUBECTL} rollout status statefulset/quorate""")
    guide.wait_for_nodes(3)
    expect(before & guide.uids(), set())
    guide.expect_values({"cat": "meow"})
    before = guide.uids()
    guide.run("rollout status")
    expect(guide.uids(), before)

    # No pods run in this namespace, but the API server rejects changes of immutable fields.
    old, new = write_parent("old-parent", Path("earlier")), write_parent("new-parent", Path("deploy/helm"))
    shell(f"helm install shop {old} -n shop --create-namespace")
    expect("fullnameOverride to shop" in shell(f"helm upgrade shop {new} -n shop", succeeds=False), expected=True)
    shell(f"helm upgrade shop {new} -n shop --set quorate.fullnameOverride=shop; helm install cart {new} -n shop")
    names = shell("kubectl -n shop get statefulsets -o jsonpath={.items[*].metadata.name}")
    expect(names, "cart-quorate shop")
    shell("helm uninstall shop cart -n shop")
    expect("set quorate.nameOverride" in shell(f"helm install cart {new} -n quorate", succeeds=False), expected=True)


def back_up() -> str:
    """Run the CronJob once, and return the name of its file."""
    output = shell(f"""
        {KUBECTL} create job now --from=cronjob/quorate-backup
        {KUBECTL} wait job/now --for=condition=Complete --timeout={TIMEOUT_SECONDS}s
        {KUBECTL} logs job/quorate-backup
        {KUBECTL} delete job/now""")
    return str(re.findall(r"^/backups/(\S+)$", output, re.MULTILINE)[0])


def scheduled(guide: Guide) -> None:
    """Restore a scheduled backup into a release with existing Secrets and one certificate for all nodes."""
    guide.set_values(backup={"enabled": True})
    shell(f"helm upgrade {HELM_OPTIONS}")
    file = back_up()
    guide.remove_cluster()

    names = ",".join(f"DNS:{it}" for it in [SERVICE, *NODES, *(f"{it}.quorate-nodes.quorate" for it in NODES)])
    shell(f"""
        openssl req -new -newkey rsa:2048 -nodes -keyout tls.key -subj /CN=nodes -out tls.csr
        printf '%s\\n' subjectAltName={names} extendedKeyUsage=serverAuth,clientAuth >extensions
        openssl x509 -req -in tls.csr -CA cluster/ca/ca.crt -CAkey cluster/ca/ca.key -set_serial 1 \\
            -extfile extensions -out tls.crt
        {KUBECTL} create secret generic own-tls --from-file={{tls.crt,tls.key,cluster/ca/ca.crt}}
        {KUBECTL} create secret generic own --from-file=cluster/{{secret,{{client,operator,monitoring}}.token}}
        {KUBECTL} delete secret quorate quorate-tls""")
    guide.set_values(secretName="own", tls={"secretName": "own-tls", "cert": "tls.crt", "key": "tls.key"})
    guide.run("follower.enabled=false")
    guide.wait_for_nodes(3)
    guide.put({"cat": "purr"})
    block = next(it for it in guide.blocks if "restore.asOf" in it).replace("restore.asOf", "restore.file")
    shell(block, {"time": file})
    guide.expect_values({"cat": "meow"})


def manifests(guide: Guide) -> None:
    """Apply the plain manifests over those of the latest release, and run them."""
    guide.remove_cluster()
    shell(f"""
        {KUBECTL} delete --ignore-not-found secret/quorate pvc/quorate-backups
        {KUBECTL} create secret generic quorate --from-literal=secret=$(openssl rand -hex 32)
        kubectl apply -f released/deploy/kubernetes.yaml -f released/deploy/kubernetes-backup.yaml""")
    guide.wait_for_nodes(3)
    shell(f"""
        {KUBECTL} exec quorate-0 -- /quorate put cat meow --timeout 10s
        kubectl apply --warnings-as-errors -f deploy/kubernetes.yaml -f deploy/kubernetes-backup.yaml
        generation=$({KUBECTL} get statefulset/quorate -o jsonpath={{.metadata.generation}})
        {KUBECTL} wait statefulset/quorate --for=jsonpath={{.status.observedGeneration}}=$generation
        {KUBECTL} delete pod quorate-2""")
    eventually("the pod has been replaced", lambda: "podIP" in guide.pods().get("quorate-2", {}).get("status", {}))
    shell(f"{KUBECTL} wait pod/quorate-2 --for=condition=Ready --timeout={TIMEOUT_SECONDS}s")
    guide.wait_for_nodes(3)
    shell(f"""
        quorate() {{ {KUBECTL} exec quorate-2 -- /quorate "$@"; }}
        quorate export --quick >export.jsonl
        quorate put cat purr --timeout 10s
        quorate import --overwrite <export.jsonl
        quorate get cat >value""")
    expect(Path("value").read_text().strip(), "meow")
    back_up()


PARTS = {
    it.__name__: it for it in (settings, renewal, rollout, membership, archive, gitops, upgrade, scheduled, manifests)
}


def follow(parts: list[str]) -> None:
    """Install the chart, and run the parts."""
    started = time.monotonic()
    guide = Guide()
    install(guide)
    for name in parts or PARTS:
        sys.stdout.write(f"{name}, after {time.monotonic() - started:.0f} s\n")
        sys.stdout.flush()
        PARTS[name](guide)
    if not parts:
        expect(guide.unused, set())
    sys.stdout.write("the Kubernetes guide works\n")


def main() -> None:
    """Prepare the network and the commands. After a failure, print the logs of the newest pods."""
    if not set(sys.argv[1:]) <= set(PARTS):
        sys.exit(f"the parts are: {' '.join(PARTS)}")
    os.umask(0o022)
    subprocess.run(["mount", "-t", "tmpfs", "run", "/run"], check=True)  # for `ip netns`
    configure("link set lo up")
    for name in [it for it in os.environ if it.startswith(("QUORATE_", "HELM_")) or it.lower().endswith("_proxy")]:
        del os.environ[name]
    os.environ.update(HOME=str(Path.cwd()), PODS=str(Path("pods").resolve()), KUBECTL=shutil.which("kubectl") or "")
    Path("commands/kubectl").symlink_to(ROOT / "scripts/lib/kubectl-without-kubelet")
    Path("deploy").symlink_to(ROOT / "deploy")
    try:
        follow(sys.argv[1:])
    except BaseException:
        for log in sorted(
            [*Path().glob("pods/quorate*/log"), *Path().glob("control-plane/*.log"), *Path().glob("*.log")]
        ):
            sys.stderr.write(f"--- {log}\n{log.read_text()[-1500:]}")
        raise


if __name__ == "__main__":
    main()
