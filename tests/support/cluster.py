"""A namespace of its own on the cluster that kubectl reaches."""

import json
import os
import subprocess
import sys
import time
import uuid

from tests.support.compose import ROOT

PATIENCE = 900
CPU_SECONDS = """
if [ -e /sys/fs/cgroup/cpu.stat ]; then awk '/usage_usec/ {print $2 / 1e6}' /sys/fs/cgroup/cpu.stat
else awk '{print $1 / 1e9}' /sys/fs/cgroup/cpuacct/cpuacct.usage; fi
"""


class Namespace:
    def __init__(self, folder):
        self.name = f"panmesh-test-{uuid.uuid4().hex[:8]}"
        self.folder = folder
        self.began = time.monotonic()

    def kubectl(self, *words, check=True):
        command = ["kubectl", "--namespace", self.name, *words]
        done = subprocess.run(
            command, cwd=self.folder, capture_output=True, text=True, timeout=PATIENCE, check=False
        )
        assert not (check and done.returncode), f"{command}: {done.stderr}"
        return done.stdout

    def apply(self, overlay, image):
        """Start a kustomization of the repository by the steps of the manual."""
        keys = [sys.executable, "-m", "peer", "federation", "new", "federation.toml"]
        subprocess.run(keys, cwd=self.folder, check=True, capture_output=True)
        for name, file in (("federation", "federation.toml"), ("authority", "bootstrap.pem")):
            self.kubectl("create", "secret", "generic", f"panmesh-{name}", f"--from-file={file}")
        shipped = self.kubectl("kustomize", str(ROOT / overlay)).split("image: ")[1].split()[0]
        name, _, tag = image.rpartition(":")
        kustomization = {
            "namespace": self.name,
            "resources": [os.path.relpath(ROOT / overlay, self.folder)],
            "images": [{"name": shipped.rpartition(":")[0], "newName": name, "newTag": tag}],
        }
        (self.folder / "kustomization.yaml").write_text(json.dumps(kustomization))
        self.began = time.monotonic()
        self.kubectl("apply", "--kustomize", ".")

    def pods(self):
        listed = json.loads(self.kubectl("get", "pods", "--output=json"))["items"]
        return {pod["metadata"]["name"]: pod for pod in listed}

    def shell(self, pod, command):
        """Return what a command prints in a pod, or "" while the pod does not run."""
        return self.kubectl("exec", pod, "--", "sh", "-c", command, check=False)

    def until(self, what, condition):
        """Wait for a condition and print its time. A container that fails ends the wait."""
        deadline = time.monotonic() + PATIENCE
        while not condition():
            self.check_containers()
            assert time.monotonic() < deadline, f"not {what}:\n{self.kubectl('get', 'events')}"
            time.sleep(1)
        self.tell(what)

    def tell(self, what):
        print(f"{time.monotonic() - self.began:5.0f} s  {what}")

    def check_containers(self):
        for name, pod in self.pods().items():
            status = pod["status"]
            kinds = ("initContainerStatuses", "containerStatuses")
            for container in (each for kind in kinds for each in status.get(kind, [])):
                reason = container["state"].get("waiting", {}).get("reason")
                assert reason != "ImagePullBackOff", "the cluster has no image: give LOAD or IMAGE"
                if container["restartCount"] or status["phase"] == "Failed":
                    log = self.kubectl("logs", name, "-c", container["name"], check=False)
                    raise AssertionError(f"{name} has failed: {container}\n{log}")

    def millicores(self, pod, seconds=60):
        """Return the CPU that a pod's container takes, with its probes."""
        before = float(self.shell(pod, CPU_SECONDS))
        time.sleep(seconds)
        return 1000 * (float(self.shell(pod, CPU_SECONDS)) - before) / seconds
