"""Repeat the table beside PFLlib's in results.md: python docs/research/repeat/pfllib.py

J. Zhang and others, "PFLlib: a beginner-friendly and comprehensive personalized federated learning
library and benchmark". The data, the number of sites, the two dealings and the module are those of
its leaderboard. Finished runs are kept in --out, so take a new folder for changed code.

Get the images first, by `simulate data fetch fashion-mnist` or `apt install dataset-fashion-mnist`.
"""

import argparse
import math
import warnings
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path
from statistics import fmean

import numpy as np
import torch
from device_networks import Network, with_prior
from device_sites import Samples, Sites, fingerprint, skewed
from device_steps import plain_fedavg, shuffled
from device_table import Results
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import panmesh
from peer.data.loading.loading import load_dataset

SITES = 20
DEALINGS = {
    "two classes a site": {"skew": "classes", "classes_per_peer": 2},
    "Dirichlet 0.1": {"skew": "dirichlet-by-class", "concentration": 0.1},
}
PUBLISHED = {
    "FedAvg": (80.41, 85.85),
    "Ditto": (99.44, 97.47),
    "FedRoD": (99.52, 97.52),
    "FedALA": (99.57, 97.66),
    "FedDBE": (99.74, 97.69),
    "GPFL": (99.85, 97.81),
    "FedCP": (99.66, 97.89),
}
"""The accuracies in percent for both dealings, from docs/benchmark.html of TsingZ0/PFLlib."""
Accuracies = dict[str, tuple[float, float]]
"""By line, the accuracy in percent over all test samples, and the mean over the sites."""


def module() -> Network:
    """Return the leaderboard's four-layer network, from images [m, 1, 28, 28] to logits [m, 10]."""
    return nn.Sequential(
        nn.Conv2d(1, 32, kernel_size=5),
        nn.ReLU(),
        nn.MaxPool2d(2),
        nn.Conv2d(32, 64, kernel_size=5),
        nn.ReLU(),
        nn.MaxPool2d(2),
        nn.Flatten(),
        nn.Linear(64 * 4 * 4, 512),
        nn.ReLU(),
        nn.Linear(512, 10),
    )


def all_images() -> Samples:
    """Return the training and the test images together, with pixels from -1 to 1."""
    data = load_dataset("fashion-mnist", seed=0)
    pixels = torch.from_numpy(np.concatenate([data.train_x, data.test_x]))
    labels = torch.from_numpy(np.concatenate([data.train_y, data.test_y]))
    return Samples(pixels.reshape(-1, 1, 28, 28) / 127.5 - 1, labels.long())


def accuracies(predictions: Iterable[torch.Tensor], sites: Sites) -> tuple[float, float]:
    pairs = zip(predictions, sites.values(), strict=True)
    hits = [100.0 * (labels == site.test.y) for labels, site in pairs]
    return float(torch.cat(hits).mean()), fmean(float(own.mean()) for own in hits)


def of_panmesh(sites: Sites, rounds: int) -> Accuracies:
    """Return the accuracies of `auto` with its defaults, and of each site's loop by itself."""
    loaders = {
        name: (shuffled(site.train), DataLoader(TensorDataset(*site.test), batch_size=256))
        for name, site in sites.items()
    }
    result = panmesh.simulate_sites(loaders, model=module, methods="auto", rounds=rounds)
    print(result, flush=True)
    by_line = {}
    for method in "auto", "local":
        models = result.models_by_method[method]
        said = [torch.as_tensor(models[name].predict(site.test.x)) for name, site in sites.items()]
        by_line[f"`{method}`"] = accuracies(said, sites)
    return by_line


def of_fedavg(sites: Sites, rounds: int) -> Accuracies:
    """Return those of FedAvg in plain PyTorch, whose sites add their priors to the logits."""

    def step(network: nn.Module, batches: DataLoader, t: int) -> None:
        prior = with_prior(network, batches.dataset.tensors[1])[-1].prior
        rate = 0.05 * (1 + math.cos(math.pi * (t - 1) / rounds)) / 2
        optimiser = torch.optim.SGD(network.parameters(), rate, momentum=0.9, weight_decay=1e-4)
        for x, y in batches:
            optimiser.zero_grad()
            nn.functional.cross_entropy(network(x) + prior, y).backward()
            nn.utils.clip_grad_norm_(network.parameters(), 2)
            optimiser.step()

    torch.manual_seed(0)
    common = plain_fedavg(module(), [site.train for site in sites.values()], step, rounds)
    with torch.no_grad():
        said = [with_prior(common, train.y)(test.x).argmax(dim=1) for train, test in sites.values()]
    return {"*FedAvg with a prior*": accuracies(said, sites)}


def table(by_dealing: Sequence[Accuracies]) -> str:
    rows = [["method", *DEALINGS]]
    for line in by_dealing[0]:
        rows.append([line, *("{:.2f} ({:.2f})".format(*own[line]) for own in by_dealing)])
    rows += [[f"{name}, published", *map("{:.2f}".format, own)] for name, own in PUBLISHED.items()]
    head, *body = ("| " + " | ".join(row) + " |" for row in rows)
    return "\n".join([head, "|---" * len(rows[0]) + "|", *body])


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=30)
    parser.add_argument("--out", type=Path, default=Path("runs/pfllib"))
    options = parser.parse_args(arguments)
    results, images = Results(options.out), all_images()
    by_dealing = []
    for title, keys in DEALINGS.items():
        sites = skewed(images, SITES, **keys)
        by_line: Accuracies = {}
        for run in of_panmesh, of_fedavg:
            print(f"{title}: {run.__name__.removeprefix('of_')}", flush=True)
            name, make = f"{run.__name__}-{options.rounds}", partial(run, sites, options.rounds)
            by_line |= results.kept_or_made(keys["skew"], name, fingerprint(sites), make)
        by_dealing.append(by_line)
    print(f"\nAccuracy in %, over all test samples (and over the sites)\n\n{table(by_dealing)}")


if __name__ == "__main__":
    torch.set_num_threads(1)  # another number of threads rounds sums differently
    warnings.simplefilter("ignore", panmesh.PanmeshWarning)
    main()
