"""A real Kubernetes control plane on loopback, without a kubelet. Its ports are fixed, so use a network namespace."""

from __future__ import annotations

import json
import secrets
import ssl
import subprocess
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPSConnection
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pathlib import Path

Object = dict[str, Any]

PORT = 6443
# The node lifecycle controller is absent, because it would evict the pods of machines without a kubelet.
CONTROLLERS = (
    "cronjob,deployment,disruption,endpointslice,garbagecollector,job,persistentvolume-binder,pv-protection,"
    "pvc-protection,replicaset,serviceaccount,statefulset"
)


class ApiError(OSError):
    """The API server has rejected a request."""

    def __init__(self, status: int, message: str) -> None:
        """Keep the status."""
        super().__init__(message)
        self.status = status


class ControlPlane:
    """etcd, the API server, the controller manager and the scheduler. They end with the PID namespace."""

    def __init__(self, directory: Path, kubeconfig: Path) -> None:
        """Start etcd and the API server, and write an administrator's `kubeconfig`. Logs go to `directory`."""
        self._directory, self._kubeconfig, self._token = directory, kubeconfig, secrets.token_hex()
        directory.mkdir()
        key, certificate, tokens = directory / "key.pem", directory / "certificate.pem", directory / "tokens.csv"
        request = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=kubernetes"]
        files = ["-addext", "subjectAltName=IP:127.0.0.1", "-keyout", str(key), "-out", str(certificate)]
        subprocess.run(["openssl", *request, *files], check=True, capture_output=True)
        self._tls = ssl.create_default_context(cafile=certificate)
        tokens.write_text(f"{self._token},admin,admin,system:masters\n")
        cluster = {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": str(certificate)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        }
        kubeconfig.touch(0o600)
        kubeconfig.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", "current-context": "test"} | config))

        self._start("etcd", f"--data-dir={directory / 'etcd'}")
        self._start(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            f"--secure-port={PORT}",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=198.51.100.0/24",
            f"--tls-cert-file={certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            # Only a kubelet's reports would remove the taint that this plugin adds.
            "--disable-admission-plugins=TaintNodesByCondition",
        )

    def is_ready(self) -> bool:
        """Return whether the API server has started."""
        return self._request("GET", "/readyz") == b"ok"

    def start_controllers(self) -> None:
        """Start the controller manager and the scheduler, once the API server is ready."""
        options = f"--kubeconfig={self._kubeconfig}", "--leader-elect=false", "--secure-port=0"
        self._start(
            "kube-controller-manager", *options, f"--controllers={CONTROLLERS}", "--pvclaimbinder-sync-period=1s"
        )
        # The scheduler can miss that a pod's claim has been bound, and would then try again only after five minutes.
        self._start("kube-scheduler", *options, "--pod-max-in-unschedulable-pods-duration=1s")

    def call(self, method: str, path: str, body: Object | None = None) -> Object:
        """Send a request. The body of a PATCH is a JSON merge patch."""
        return dict(json.loads(self._request(method, path, body)))

    def items(self, path: str) -> list[Object]:
        """List objects."""
        return list(self.call("GET", path)["items"])

    def add_machine(self, name: str, zone: str, cores: int) -> None:
        """Create a Node object, on which the scheduler can place pods."""
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
        capacity = {"cpu": str(cores), "memory": f"{4 * cores}Gi", "pods": "110"}
        self.call(
            "POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": {"capacity": capacity}}
        )

    def _start(self, *command: str) -> None:
        with (self._directory / f"{command[0]}.log").open("w") as log:
            subprocess.Popen(command, stdout=log, stderr=log)

    def _request(self, method: str, path: str, body: Object | None = None) -> bytes:
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": f"application/{kind}"}
        with closing(HTTPSConnection("127.0.0.1", PORT, context=self._tls, timeout=60)) as connection:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            content = response.read()
        if response.status >= HTTPStatus.BAD_REQUEST:
            raise ApiError(response.status, f"{method} {path}: {content.decode()}")
        return content
