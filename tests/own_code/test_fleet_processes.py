"""A fleet of real processes, of two kinds of processor, lives through new data and a hang."""

import numpy as np
import pytest

from peer.storage.checkpoint import newest_checkpoint
from simulations.running.launcher import free_port
from tests.support.shell import Shell

CODE = """
import os, time
import numpy as np
from torch import nn

class Net(nn.Sequential):
    def __init__(self, shape, classes):
        super().__init__(nn.Flatten(), nn.Linear(16, 50), nn.ReLU(), nn.Linear(50, classes))

    def forward(self, x):
        while os.environ.get("MAY_HANG") and os.path.exists("hang"):
            time.sleep(0.1)
        return super().forward(x)

def samples():
    with np.load("b.npz") as arrays:
        return arrays["x"], arrays["y"]
"""
DEVICE = "peer --bootstrap image.ticket --model own:Net --state {0} --name {0} --data {1}"


@pytest.mark.release
@pytest.mark.timeout(900)
def test_new_samples_a_new_class_a_power_cut_and_a_hang(tmp_path):
    def record(name, labels):
        y = np.array(labels)
        noise = np.random.default_rng(ord(name)).normal(size=(len(y), 2, 8))
        np.savez(tmp_path / f"{name}.npz", x=np.float32(noise + y[:, None, None]), y=y)

    def newest(name):
        return newest_checkpoint(tmp_path / name)

    def status():
        return shell.run("bootstrap status", codes=(0, 1))

    (tmp_path / "own.py").write_text(CODE)
    for name in "abc":
        record(name, [0, 1] * 50)
    with Shell(tmp_path) as shell:
        options = f"--pace 2s --min-peers 3 --listen 127.0.0.1:{free_port()}"
        shell.run(f"bootstrap init fleet --model custom {options}")
        shell.run("bootstrap invite image --uses 3 --out image.ticket")
        shell.start("node", "bootstrap --state fleet")
        shell.start("a", DEVICE.format("a", "a.npz"))
        shell.start("b", DEVICE.format("b", "own:samples"))
        shell.start(
            "c", "MAY_HANG=1 ATEN_CPU_CAPABILITY=default exec " + DEVICE.format("c", "c.npz")
        )
        for name in "abc":
            shell.wait_for(name, f"verdict of {name}")

        record("b", [0, 1] * 100)
        record("a", [0, 1] * 50 + [2] * 40)
        shell.running["a"].kill()
        shell.start("a", "peer --state a")
        shell.wait_for("b", r"learning from 1\d\d training samples")
        shell.until(lambda: "would bring it in" in status())
        shell.run("bootstrap change")
        for name in "abc":
            shell.wait_for(name, f"keeping 2 of 4 tensors.*verdict of {name}")
            assert newest(name).schema.classes == 3

        (tmp_path / "hang").touch()
        shell.until(lambda: newest("a").t >= newest("c").t + 8)
        shell.until(lambda: "c: " in status())
        front = newest("a").t
        (tmp_path / "hang").unlink()
        shell.until(lambda: newest("c").t > front)
