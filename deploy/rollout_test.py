"""Tests kubernetes-rollout against a model of a StatefulSet. Run by `scripts/check/deploy`.

With arguments, this file acts as `kubectl`. The model has no PodDisruptionBudget: the script must keep a quorum itself.
"""

import json
import os
import subprocess
import sys
import tempfile
import unittest
from dataclasses import asdict, dataclass, field
from pathlib import Path

# The stages of a pod. It advances by one whenever the script reads the StatefulSet.
TERMINATING, MISSING, STARTING, READY, AVAILABLE = range(5)


@dataclass
class Model:
    """The pods of a StatefulSet whose update revision is `new`."""

    revisions: list[str] = field(default_factory=lambda: ["old"] * 3)
    stages: list[int] = field(default_factory=lambda: [AVAILABLE] * 3)
    # Pods that never become ready, as "ORDINAL REVISION".
    broken: list[str] = field(default_factory=list)
    # The number of evictions to reject, as a PodDisruptionBudget does during a drain.
    rejections: int = 0
    # The number of reads before the controller notices the new revision.
    lag: int = 2
    # The exit code of `quorate ok-to-stop`.
    ok_to_stop: int = 0
    evicted: list[int] = field(default_factory=list)
    lost_quorum: bool = False

    def get_statefulset(self) -> str:
        """Advance the pods, and return the fields that the script reads."""
        for pod, stage in enumerate(self.stages):
            if stage == MISSING:
                self.revisions[pod] = "new"
            last = STARTING if f"{pod} {self.revisions[pod]}" in self.broken else AVAILABLE
            self.stages[pod] = min(stage + 1, last)
        self.lag -= 1
        return f"3,{self.stages.count(AVAILABLE) or ''}," + ("old,2,1" if self.lag > 0 else "new,2,2")

    def get_pods(self) -> str:
        """Return a line for each pod. A terminating pod is still ready at first."""
        return "".join(
            f"quorate-{pod},uid,{self.revisions[pod]},{stage != STARTING},{'now' if stage == TERMINATING else ''}\n"
            for pod, stage in enumerate(self.stages)
            if stage != MISSING
        )

    def evict(self, pod: int) -> bool:
        """Start to terminate a pod, unless the eviction is rejected."""
        self.rejections -= 1
        if self.rejections >= 0:
            return False
        self.lost_quorum |= any(stage != AVAILABLE for other, stage in enumerate(self.stages) if other != pod)
        self.stages[pod] = TERMINATING - 1  # so that the script sees it terminate
        self.evicted.append(pod)
        return True


def kubectl(args: list[str]) -> int:
    """Run one command on the model in the file $MODEL."""
    path = Path(os.environ["MODEL"])
    model, succeeded = Model(**json.loads(path.read_text())), True
    if "ok-to-stop" in args:
        return model.ok_to_stop
    if "--raw" in args:
        succeeded = model.evict(int(json.load(sys.stdin)["metadata"]["name"].removeprefix("quorate-")))
    else:
        sys.stdout.write(model.get_pods() if "pods" in args else model.get_statefulset())
    path.write_text(json.dumps(asdict(model)))
    return 0 if succeeded else 1


def roll_out(model: Model, *, succeeds: bool) -> list[int]:
    """Run the script, check its exit code and that it kept a quorum, and return the evicted pods."""
    with tempfile.TemporaryDirectory() as directory:
        state, fake = Path(directory, "model.json"), Path(directory, "kubectl")
        state.write_text(json.dumps(asdict(model)))
        fake.write_text(f'#!/bin/sh\nexec "{sys.executable}" -S "{Path(__file__).resolve()}" "$@"\n')
        fake.chmod(0o700)
        settings = {"MODEL": str(state), "INTERVAL": "0", "TIMEOUT": "120" if succeeds else "3"}
        environment = os.environ | settings | {"PATH": f"{directory}:{os.environ['PATH']}"}
        script = Path(__file__).resolve().with_name("kubernetes-rollout")
        done = subprocess.run([script], env=environment, capture_output=True, text=True, check=False)
        model = Model(**json.loads(state.read_text()))
    assert (done.returncode == 0) == succeeds, done
    assert not model.lost_quorum, done
    assert not succeeds or (model.revisions, model.stages) == (["new"] * 3, [AVAILABLE] * 3), done
    return model.evicted


class Rollout(unittest.TestCase):
    """The cases of a rollout."""

    def test_each_pod_is_replaced_once(self) -> None:
        """Rejected evictions are retried."""
        assert roll_out(Model(rejections=2), succeeds=True) == [2, 1, 0]

    def test_no_pod_stops_while_another_is_down(self) -> None:
        """A RollingUpdate would stop quorate-2 here."""
        assert roll_out(Model(broken=["0 old", "0 new"], lag=0), succeeds=False) in ([], [0])

    def test_no_pod_stops_if_keys_would_lose_their_quorum(self) -> None:
        """All pods are ready, as they are with one cut link."""
        assert roll_out(Model(ok_to_stop=1, lag=0), succeeds=False) == []

    def test_pods_of_a_release_without_ok_to_stop_are_replaced(self) -> None:
        """An unknown command exits with 2."""
        assert roll_out(Model(ok_to_stop=2), succeeds=True) == [2, 1, 0]

    def test_a_bad_revision_stops_at_most_one_pod(self) -> None:
        """The other two keep serving."""
        assert roll_out(Model(broken=["0 new", "1 new", "2 new"], lag=0), succeeds=False) in ([], [2])

    def test_a_pod_with_a_reverted_revision_is_replaced_first(self) -> None:
        """Waiting for it to become ready would never end."""
        assert roll_out(Model(["bad", "old", "new"], broken=["0 bad"]), succeeds=True) == [0, 1]


if __name__ == "__main__":
    sys.exit(kubectl(sys.argv[1:])) if sys.argv[1:] else unittest.main()
