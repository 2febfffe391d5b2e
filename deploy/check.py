"""Checks the files in this directory against each other and the metrics reference. Run by `scripts/check/deploy`."""

import json
import re
import sys
from configparser import ConfigParser
from pathlib import Path
from typing import Any

import yaml
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.cog.plugins import register_default_plugins
from grafana_foundation_sdk.models.dashboard import Dashboard

FOLDER = Path(__file__).parent
# How long CoreDNS caches a pod's address, with the configuration that kubeadm installs.
DNS_CACHE_SECONDS = 30
REDIS_PORT = 6379


def panels() -> list[dict[str, Any]]:
    """Return the panels of the dashboard."""
    return list(json.loads((FOLDER / "grafana.json").read_text())["panels"])


def queries() -> list[tuple[str, str]]:
    """Return each query with the title of its panel. Grafana's variables are substituted."""
    return [
        (panel["title"], target["expr"].replace("$__rate_interval", "5m").replace("$instance", ".*"))
        for panel in panels()
        for target in panel.get("targets", [])
    ]


def write_rules(path: Path) -> None:
    """Write the queries of the panels as rules, which promtool can check."""
    rules = [
        {"record": f"panel:query:{number}", "expr": query, "labels": {"panel": title}}
        for number, (title, query) in enumerate(queries())
    ]
    path.write_text(yaml.safe_dump({"groups": [{"name": "grafana", "rules": rules}]}))


def check_dashboard() -> None:
    """Round-trip the dashboard through Grafana's SDK, which drops unknown fields."""
    register_default_plugins()
    written = json.loads((FOLDER / "grafana.json").read_text())
    understood = json.loads(JSONEncoder().encode(Dashboard.from_json(written)))
    assert_has(understood, written, "grafana.json")


def check_missing_data() -> None:
    """Check that a stat panel without current data shows neither an old value nor its green base color."""
    for panel in panels():
        if panel["type"] == "stat":
            assert all(target.get("instant") for target in panel["targets"]), panel["title"]
            mappings = [it["options"] for it in panel["fieldConfig"]["defaults"].get("mappings", [])]
            assert any(it["match"] == "null" and it["result"]["color"] != "green" for it in mappings), panel["title"]


def assert_has(whole: object, part: object, place: str) -> None:
    """Fail unless everything in `part` is in `whole`."""
    if isinstance(part, dict):
        assert isinstance(whole, dict), place
        for key, value in part.items():
            assert key in whole, f"{place}: Grafana does not know {key}"
            assert_has(whole[key], value, f"{place}.{key}")
    elif isinstance(part, list):
        assert isinstance(whole, list), place
        assert len(whole) == len(part), place
        for number, value in enumerate(part):
            assert_has(whole[number], value, f"{place}[{number}]")
    else:
        assert whole == part, f"{place}: {part!r} became {whole!r}"


def check_metrics() -> None:
    """Check that every queried metric is listed in the reference."""
    alerts = yaml.safe_load((FOLDER / "alerts.yaml").read_text())
    rules = [rule["expr"] for group in alerts["groups"] for rule in group["rules"]]
    reference = (FOLDER.parent / "docs" / "reference" / "metrics.md").read_text()
    known = set(re.findall(r"`((?:quorate|process)_\w+)`", reference))
    for query in [query for _, query in queries()] + rules:
        for name in re.findall(r"\b(?:quorate|process)_\w+", query):
            assert re.sub("_(bucket|count|sum)$", "", name) in known, f"no node has the metric {name}"


def check_alert_docs() -> None:
    """Check that the reference lists every alert."""
    reference = (FOLDER.parent / "docs" / "reference" / "metrics.md").read_text()
    for alert in re.findall(r"- alert: (\w+)", (FOLDER / "alerts.yaml").read_text()):
        assert f"| `{alert}` |" in reference, f"metrics.md lacks {alert}"


def manifest() -> list[dict[str, Any]]:
    """Return the objects of kubernetes.yaml."""
    return list(yaml.safe_load_all((FOLDER / "kubernetes.yaml").read_text()))


def check_kubernetes() -> None:
    """Check that the nodes in the ConfigMap match the names and addresses of the pods."""
    objects = {it["kind"]: it for it in manifest()}
    pods = objects["StatefulSet"]
    name, space, service = pods["metadata"]["name"], pods["metadata"]["namespace"], pods["spec"]["serviceName"]
    expected = [
        {"id": f"{name}-{number}", "addr": f"{name}-{number}.{service}.{space}:9001"}
        for number in range(pods["spec"]["replicas"])
    ]
    assert json.loads(objects["ConfigMap"]["data"]["nodes.json"])["nodes"] == expected
    args = pods["spec"]["template"]["spec"]["containers"][0]["args"]
    assert f"--join-as=$(POD_NAME).{service}.{space}:9001" in args


def check_rollout_safety() -> None:
    """Check the settings that let all pods start together, and keep a quorum while they are replaced."""
    objects = {it["kind"]: it for it in manifest()}
    services = {it["metadata"]["name"]: it["spec"] for it in manifest() if it["kind"] == "Service"}
    pods, budget = objects["StatefulSet"]["spec"], objects["PodDisruptionBudget"]["spec"]
    pod = pods["template"]["spec"]
    container = pod["containers"][0]

    assert pods["podManagementPolicy"] == "Parallel", "the first pod cannot become ready alone"
    assert services.pop(pods["serviceName"])["publishNotReadyAddresses"], "nodes need their peers to become ready"
    for probe in ["startupProbe", "livenessProbe"]:
        assert container[probe]["httpGet"]["path"] == "/health", "a node that waits for its peers must keep running"

    assert pods["updateStrategy"] == {"type": "OnDelete", "rollingUpdate": None}, "rolling updates can stop two pods"
    assert budget == {"maxUnavailable": 1, "selector": pods["selector"]}, "evictions must leave a quorum"
    assert pods["selector"] == {"matchLabels": {"app.kubernetes.io/name": objects["StatefulSet"]["metadata"]["name"]}}
    assert pods["minReadySeconds"] > DNS_CACHE_SECONDS, "caches must forget one pod's address before the next stops"
    assert container["readinessProbe"]["httpGet"]["path"] == "/ready", "evictions rely on readiness"
    assert not any(it.get("publishNotReadyAddresses") for it in services.values()), "clients need ready nodes"

    drain_seconds = json.loads(objects["ConfigMap"]["data"]["nodes.json"])["shutdown_delay_s"]
    assert 0 < drain_seconds < pod["terminationGracePeriodSeconds"], "a stopping node must drain"


def check_compose() -> None:
    """Check that one service builds the image, and that no service pulls it."""
    services = yaml.safe_load((FOLDER / "compose.yaml").read_text())["services"].values()
    assert len({it["image"] for it in services}) == 1
    assert sum("build" in it for it in services) == 1, "concurrent builds of one image name conflict"
    assert all(it.get("pull_policy") == "never" for it in services), "the image is in no registry"


def check_containerfile() -> None:
    """Check that the image gets the same binary as the archives."""
    assert "RUN scripts/build-static " in (FOLDER / "Containerfile").read_text()


def check_versions() -> None:
    """Check that the chart and the Python client have the version of the binary."""
    version = re.findall(r'^version = "(.*)"', (FOLDER.parent / "Cargo.toml").read_text(), re.MULTILINE)[0]
    chart = yaml.safe_load((FOLDER / "helm" / "Chart.yaml").read_text())
    assert (chart["version"], chart["appVersion"]) == (version, version), "set the version in helm/Chart.yaml"
    client = FOLDER.parent / "clients" / "python" / "src" / "quorate_kv" / "__init__.py"
    assert f'__version__ = "{version}"' in client.read_text(), f"set the version in {client}"


def check_redis_port() -> None:
    """Check that all files use the same port for the Redis protocol."""
    objects = {(it["kind"], it["metadata"]["name"]): it for it in manifest()}
    for text in [(FOLDER / "nodes.json").read_text(), objects["ConfigMap", "quorate"]["data"]["nodes.json"]]:
        assert json.loads(text)["redis_addr"] == f":{REDIS_PORT}"
    container = objects["StatefulSet", "quorate"]["spec"]["template"]["spec"]["containers"][0]
    assert {"name": "redis", "containerPort": REDIS_PORT} in container["ports"]
    assert {"name": "redis", "port": REDIS_PORT, "targetPort": "redis"} in objects["Service", "quorate"]["spec"][
        "ports"
    ]
    for service in yaml.safe_load((FOLDER / "compose.yaml").read_text())["services"].values():
        assert any(port.endswith(f":{REDIS_PORT}") for port in service["ports"])
    assert re.search(rf"^EXPOSE .*\b{REDIS_PORT}\b", (FOLDER / "Containerfile").read_text(), re.MULTILINE)
    servers = re.findall(r"^ +server \w+ \S+:(\d+)", (FOLDER / "haproxy-redis.cfg").read_text(), re.MULTILINE)
    assert set(servers) == {str(REDIS_PORT)}


def check_unit() -> None:
    """Check that the systemd unit reports a failed start, retries it, and takes the options for joining a cluster."""
    unit = ConfigParser(strict=False, interpolation=None)
    unit.read(FOLDER / "quorate@.service")
    assert unit["Service"]["Restart"] == "on-failure"
    assert unit["Service"]["Type"] == "notify", "`systemctl restart` must fail if the node cannot start"
    assert unit["Service"]["TimeoutStartSec"] == "infinity", "a long recovery must not be interrupted"
    assert "ProcSubset" not in unit["Service"], "it hides the machine's memory"
    assert unit["Unit"]["StartLimitIntervalSec"] == "0", "systemd gives up after five quick failures"
    assert unit["Service"]["EnvironmentFile"] == "-/etc/quorate/%i.env", "docs/deploy.md puts QUORATE_JOIN there"


def check_archive_unit() -> None:
    """Check that the follower is always restarted, and that its sandbox lets it write the archive."""
    unit = ConfigParser(strict=False, interpolation=None)
    unit.read(FOLDER / "quorate-archive.service")
    assert unit["Service"]["Restart"] == "always", "the follower exits with 0 after a stray signal"
    assert unit["Unit"]["StartLimitIntervalSec"] == "0", "systemd gives up after five quick failures"
    variable, _, default = unit["Service"]["Environment"].partition("=")
    assert unit["Service"]["ExecStart"].endswith(f" ${{{variable}}}"), "without braces, a space would split the name"
    assert Path(default).is_relative_to(unit["Service"]["ReadWritePaths"].removeprefix("-"))
    assert unit["Service"]["EnvironmentFile"] == "-/etc/quorate/archive.conf", "`install` puts the bucket there"


if __name__ == "__main__":
    write_rules(Path(sys.argv[1]))
    check_dashboard()
    check_missing_data()
    check_metrics()
    check_alert_docs()
    check_kubernetes()
    check_rollout_safety()
    check_compose()
    check_containerfile()
    check_versions()
    check_redis_port()
    check_unit()
    check_archive_unit()
