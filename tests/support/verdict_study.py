"""How often a federation's verdict is "gain": python -m tests.support.verdict_study [RUNS]

Each seed draws a federation on scikit-learn's digits, and runs it twice. With `copies`, all sites
train on the same samples, so every "gain" is false. With `independent`, each has a few
of its own.
"""

import argparse
import copy
import os
import warnings
from collections import Counter
from functools import cache, partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import numpy as np
import torch
from sklearn.datasets import load_digits
from torch import nn
from torch.nn import functional
from torch.utils.data import DataLoader, TensorDataset

from bootstrap.tickets.first_plan import Wishes, plan_text
from peer.base.flower_app import FlowerApp
from peer.base.sources import Sources
from peer.learning.build import prepare
from peer.learning.kinds.decision import with_measure
from peer.metrics.verdict_figures import federation_verdict
from peer.plan import Plan
from simulations.populations.reference import ReferencePopulation, make_learners
from simulations.running.run import changed

KINDS = ("module", "step", "evaluate", "loop", "lightning", "flower")
SAMPLES = ("copies", "independent")
VALIDATION, TESTS, PRETRAINING = 40, 150, 100
RENEWALS = 3
PROJECT = """
[project]
name = "digits"
version = "1.0"

[tool.flwr.app]
publisher = "tests"
components = { serverapp = "digits_app:server", clientapp = "digits_app:client" }
"""
APP = """
from pathlib import Path

import torch
from flwr.app import ArrayRecord, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import FedAvg
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

STORED = torch.load(Path(__file__).with_name("stored.pt"))
client, server = ClientApp(), ServerApp()

def site_of(message, context, part):
    network = nn.Sequential(nn.Flatten(), nn.Linear(64, 32), nn.ReLU(), nn.Linear(32, 10))
    network.load_state_dict(message.content["arrays"].to_torch_state_dict())
    return network, STORED["sites"][context.node_config["partition-id"]][part]

@client.train()
def train(message, context):
    network, (x, y) = site_of(message, context, 0)
    optimiser = torch.optim.Adam(network.parameters(), STORED["lr"])
    for inputs, labels in DataLoader(TensorDataset(x, y), 16, STORED["shuffles"]):
        optimiser.zero_grad()
        nn.functional.cross_entropy(network(inputs), labels).backward()
        optimiser.step()
    metrics = MetricRecord({"num-examples": len(y)})
    content = RecordDict({"arrays": ArrayRecord(network.state_dict()), "metrics": metrics})
    return Message(content, reply_to=message)

@client.evaluate()
def evaluate(message, context):
    network, (x, y) = site_of(message, context, -1)
    accuracy = (network(x).argmax(1) == y).float().mean().item()
    metrics = MetricRecord({"accuracy": accuracy, "num-examples": len(y)})
    return Message(RecordDict({"metrics": metrics}), reply_to=message)

@server.main()
def main(grid, context):
    FedAvg().start(grid, ArrayRecord(STORED["initial"]), STORED["rounds"])
"""


class Federation(NamedTuple):
    """What a seed draws. A rate of None is left to the race."""

    seed: int
    kind: str
    validates: bool
    is_pretrained: bool
    has_end: bool
    shuffles: bool
    sites: int
    samples: int
    rounds: int
    lr: float | None
    metric: str
    shares_tests: bool


def drawn(seed):
    rng = np.random.default_rng(seed)
    kind = KINDS[seed % len(KINDS)]
    rates = [0.001, 0.01, 0.05] + [None] * 3 * (kind in ("module", "evaluate"))
    return Federation(
        seed=seed,
        kind=kind,
        validates=bool(rng.random() < 0.5) and kind != "flower",
        is_pretrained=rng.random() < 0.4,
        has_end=rng.random() < 0.7,
        shuffles=rng.random() < 0.75,
        sites=int(rng.choice([2, 4, 4, 6])),
        samples=int(rng.choice([40, 80])),
        rounds=int(rng.choice([5, 12, 30])),
        lr=rates[rng.integers(len(rates))],
        metric="accuracy" if kind == "flower" or rng.random() < 0.5 else "loss",
        shares_tests=rng.random() < 0.7,
    )


@cache
def digits():
    x, y = load_digits(return_X_y=True)
    return torch.tensor(x / 16).float().view(-1, 8, 8), torch.tensor(y)


def rows_of_sites(federation, samples):
    """Return each site's rows by loader, and some further ones."""
    rng = np.random.default_rng([federation.seed, 1])
    further, rest = np.split(rng.permutation(len(digits()[1])), [PRETRAINING])
    sizes = federation.samples, VALIDATION, TESTS
    sites = []
    for site in range(federation.sites):
        train, validation, test, _ = np.split(rest[site * sum(sizes) :], np.cumsum(sizes))
        if samples == "copies":
            train, validation, common_test, _ = np.split(rest, np.cumsum(sizes))
            test = common_test if federation.shares_tests else test
        train = rng.permutation(train) if federation.shuffles else train
        sites.append([train, validation, test] if federation.validates else [train, test])
    return sites, further


def initial_network(federation, further):
    torch.manual_seed(federation.seed)
    network = nn.Sequential(nn.Flatten(), nn.Linear(64, 32), nn.ReLU(), nn.Linear(32, 10))
    x, y = (tensor[further] for tensor in digits())
    optimiser = torch.optim.Adam(network.parameters(), 0.01)
    for _ in range(30 * federation.is_pretrained):
        optimiser.zero_grad()
        functional.cross_entropy(network(x), y).backward()
        optimiser.step()
    network.zero_grad()
    return network


def step(lr, module, batches, t):
    if t == 1:
        module.optimiser = torch.optim.Adam(module.parameters(), lr)
    for x, y in batches:
        module.optimiser.zero_grad()
        functional.cross_entropy(module(x), y).backward()
        module.optimiser.step()


@torch.no_grad()
def evaluate(module, batches):
    logits, y = map(torch.cat, zip(*((module(x), y) for x, y in batches), strict=True))
    losses = functional.cross_entropy(logits, y, reduction="none")
    return {"accuracy": logits.argmax(1) == y, "loss": losses}


def in_lightning(network, lr):
    from lightning import LightningModule

    class Classifier(LightningModule):
        def __init__(self):
            super().__init__()
            self.network = copy.deepcopy(network)

        def training_step(self, batch, _):
            return functional.cross_entropy(self.network(batch[0]), batch[1])

        def validation_step(self, batch, _):
            logits, y = self.network(batch[0]), batch[1]
            self.log("val_loss", functional.cross_entropy(logits, y))
            self.log("val_accuracy", (logits.argmax(1) == y).float().mean())

        def configure_optimizers(self):
            return torch.optim.Adam(self.parameters(), lr)

    return Classifier


def learners_of(federation, plan, samples, folder):
    rows, further = rows_of_sites(federation, samples)
    network, (x, y) = initial_network(federation, further), digits()
    sites = [[(x[part], y[part]) for part in site] for site in rows]
    if federation.kind != "flower":
        sources = [sources_of(federation, site, network) for site in sites]
        return [prepare(plan, index, sources=given)[0] for index, given in enumerate(sources)]
    stored = federation._asdict() | {"sites": sites, "initial": network.state_dict()}
    torch.save(stored, folder / "stored.pt")
    name = f"digits_{samples}_{federation.seed}"  # a process imports a name once
    (folder / "pyproject.toml").write_text(PROJECT.replace("digits_app", name))
    (folder / f"{name}.py").write_text(APP)
    return make_learners(plan, sources=Sources(flower=FlowerApp.of(folder)))


def sources_of(federation, site, network):
    train, *others = (TensorDataset(*part) for part in site)
    data = DataLoader(train, 16, federation.shuffles), *(DataLoader(part, 16) for part in others)
    if federation.kind == "lightning":
        lightning = Sources(data, in_lightning(network, federation.lr))
        return with_measure(lightning, metric=f"val_{federation.metric}")
    return Sources(
        data,
        network,
        step=partial(step, federation.lr) if federation.kind in ("step", "loop") else None,
        evaluate=evaluate if federation.kind in ("evaluate", "loop") else None,
    )


def plan_of(federation):
    model = "flower" if federation.kind == "flower" else "custom"
    plan = Plan.from_toml(plan_text(Wishes("study", model=model, rounds=federation.rounds)))
    keys = {"n": federation.sites, "seed": federation.seed}
    if federation.kind not in ("module", "step"):
        direction = "max" if federation.metric == "accuracy" else "min"
        metric = "val_" * (federation.kind == "lightning") + federation.metric
        keys |= {"task.metric": metric, "task.direction": direction}
    if federation.kind in ("module", "evaluate") and federation.lr is not None:
        keys |= {"training.optimiser": "adamw", "training.lr": federation.lr}
    if not federation.has_end:
        keys |= {"until": "open", "renew": federation.rounds}
    return changed(plan, keys)


def verdict_of(federation, samples):
    """Return the federation's verdict after its last round, or after some renewals."""
    plan = plan_of(federation)
    with TemporaryDirectory() as folder:
        learners = learners_of(federation, plan, samples, Path(folder))
        population = ReferencePopulation(plan, plan.method, learners=learners)
        for _ in range(federation.rounds * (1 if federation.has_end else RENEWALS)):
            for peer in population.peers:
                peer.reopen()
            population.step(evaluate=False)
        scores = [peer.learner.evaluate(peer.state.exported) for peer in population.peers]
    return federation_verdict([of_site.verdict for of_site in scores])


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("runs", type=int, nargs="?", default=120)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS)
    parser.add_argument("--samples", nargs="+", choices=SAMPLES, default=SAMPLES)
    options = parser.parse_args()
    os.environ["FLWR_TELEMETRY_ENABLED"] = "0"
    warnings.simplefilter("ignore")
    seeds = range(options.first, options.first + options.runs)
    federations = [one for one in map(drawn, seeds) if one.kind in options.kinds]
    for samples in options.samples:
        outcomes = Counter()
        for federation in federations:
            verdict = verdict_of(federation, samples)
            outcomes[verdict["outcome"]] += 1
            figures = f"{verdict['federated']:.3f} against {verdict['alone']:.3f}"
            print(samples, *federation, verdict["outcome"], figures, flush=True)
        print(f"{samples}: {dict(outcomes)} of {len(federations)} federations")


if __name__ == "__main__":
    main()
