"""A user's folder with every kind of own code, and commands that run in it."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from peer.plan import Plan
from peer.storage.run_directory import METRICS, SUMMARY, TOPOLOGY, read_json
from peer.system.children import python_command
from simulations.engine import children
from simulations.scenarios.spec.scenario import Scenario

OWN = """
from pathlib import Path
import numpy as np
import torch
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, Dataset, TensorDataset
from peer.learning.training.tasks import Classification

class Net(torch.nn.Linear):
    def __init__(self):
        super().__init__(4, 2)

class Task(Classification):
    pass

def tensors(index):
    arrays = np.load(f"data/{index}.npz")
    return torch.tensor(arrays["x"]), torch.tensor(arrays["y"])

def site(index):
    x, y = tensors(index)
    train, test = TensorDataset(x[:90], y[:90]), TensorDataset(x[90:], y[90:])
    return DataLoader(train, 8, shuffle=True), DataLoader(test, 16)

def collate(samples):
    x, y = torch.utils.data.default_collate(samples)
    return x - 0.1 * x.mean(0), y

def collated():
    return tuple(DataLoader(own.dataset, 8, collate_fn=collate) for own in site(0))

class Noisy(Dataset):
    def __init__(self):
        self.x, self.y = tensors(0)
    def __len__(self):
        return len(self.y)
    def __getitem__(self, i):
        return self.x[i] + 0.1 * torch.randn(4), self.y[i]

def step(module, batches, t):
    from parts.late import rate
    for x, y in batches:
        module.zero_grad()
        cross_entropy(module(x), y).backward()
        for weight in module.parameters():
            weight.data -= rate * weight.grad

calls = []

def slowing_step(module, batches, t):
    calls.append(t)
    step(module, batches, t)
    module.weight.data *= 1 + 1 / len(calls)

def prying_step(module, batches, t):
    try:
        Path(".env").read_text()
    except Exception:
        pass

def needy_step(module, batches, t):
    import only_here

@torch.no_grad()
def hits(module, batches):
    return torch.cat([module(x).softmax(1)[range(len(y)), y] for x, y in batches]).mean()
"""
LIT = """
import lightning, torch, own

class Lit(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.net = own.Net()
    def training_step(self, batch, _):
        return own.cross_entropy(self.net(batch[0]), batch[1])
    def validation_step(self, batch, _):
        self.log("hits", own.hits(self.net, [batch]))
    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.3)
"""
CODE = "--model own:Net --data own:site({index}) --evaluate own:hits"


def write(folder: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def make_project(folder: Path) -> Path:
    keys = {"n": 3, "rounds": 2, "method": "random", "matching": {"l": 2, "k": 1}}
    own = keys | {"model": "custom", "data": "own"}
    task = {"metric": "hits", "direction": "max"}
    files = {
        "own.py": OWN,
        "lit.py": LIT,
        "parts/late.py": "rate = float(open('rate.txt').read())\n",
        "rate.txt": "0.3",
        ".env": "PASSWORD=made-up",
        "plain.toml": Scenario(plan=Plan(**keys)).to_toml(),
        "ring.toml": Scenario(plan=Plan(**own, task=task)).to_toml(),
        "measured.toml": Plan(**own, task=task).to_toml(),
        "dealt.toml": Plan(**own, partition={"train_per_peer": 30}).to_toml(),
    }
    write(folder, files)
    (folder / "data").mkdir()
    for index in range(3):
        y = np.arange(150) % 2
        x = np.random.default_rng(index).normal(2 * y[:, None] - 1, size=(150, 4))
        np.savez(folder / f"data/{index}.npz", x=x.astype("float32"), y=y)
    shutil.copytree(children.ROOT / "examples/flower", folder / "app")
    return folder


def simulate(folder: Path, words: str, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*python_command("simulations"), *words.split()], cwd=folder, check=False,
        env=children.environment() | children.ONE_THREAD | variables, capture_output=True,
        text=True,
    )  # fmt: skip


def results(out: Path) -> dict[str, dict[str, Any]]:
    """Return the summary and the rows of each run in a directory, without their times."""

    def timeless(values: dict[str, Any]) -> dict[str, Any]:
        varying = ("time", "seconds", "wall_s", "bytes_between_nodes", "bytes_that_must_cross")
        return {key: value for key, value in values.items() if key not in varying}

    found = {}
    for run in (file.parent for file in out.rglob(SUMMARY)):
        lines = ((run / METRICS).read_text() + (run / TOPOLOGY).read_text()).splitlines()
        found[str(run.relative_to(out))] = timeless(read_json(run / SUMMARY)) | {
            "rows": [timeless(json.loads(line)) for line in lines],
            "models": sorted(file.name for file in run.glob("models/*")),
        }
    return found
