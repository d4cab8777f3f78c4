"""Repeat the table of real devices in results.md: python docs/research/repeat/real_devices.py

It fetches the data with git, and prints each error as soon as it is known, and the table last.
"""

import argparse
import warnings
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import fmean
from typing import Any

import torch
from device_baselines import baselines
from device_data import DATA_SETS, Samples, Sites
from device_modules import MODULES
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import panmesh

BLEND = {"final.blend": True}
AS_AUTO = BLEND | {
    "matching.merge": "all",
    "matching.outer_momentum": 0.5,
    "network.quantisation": 4.0,
}
# As under `auto`, each site finds out whether it needs the prior. A regression can have none.
PRIOR = {"training.prior": True, "training.tailor": ["lr", "steps", "batch", "prior"]}
RUNS: dict[str, tuple[str, dict[str, Any]]] = {  # a line's method, and its keys of the plan
    "auto": ("auto", {}),
    "no-matching": ("random", AS_AUTO),
    "panm-grad+blend": ("panm-grad", BLEND),
    "panm-loss+blend": ("panm-loss", BLEND),
    "cfl+blend": ("cfl", BLEND),
    "panm-grad": ("panm-grad", {}),
    "panm-loss": ("panm-loss", {}),
}
BASELINES = "baselines"
LINES = [*RUNS, BASELINES]


def error_of(predictions: list[torch.Tensor], sites: Sites) -> float:
    """Return 100 times the sites' mean share of wrong classes, or their mean RMSE.

    Each site has one tensor [m] of predictions, for its m test samples.
    """
    errors = []
    for predicted, site in zip(predictions, sites.values(), strict=True):
        truth = site.test.y
        if truth.is_floating_point():
            errors.append(float((predicted - truth).square().mean().sqrt()))
        else:
            errors.append(float((predicted != truth).float().mean()))
    return 100 * fmean(errors)


@torch.no_grad()
def predictions_of(network: nn.Module, samples: Samples) -> torch.Tensor:
    outputs: torch.Tensor = network.eval()(samples.x)
    return outputs.flatten() if samples.y.is_floating_point() else outputs.argmax(dim=1)


def measure(
    line: str, sites: Sites, module: Callable[[], nn.Module], seed: int
) -> Iterator[tuple[str, float]]:
    """Yield the name and the error of one of `RUNS`, or of each baseline."""
    tests = [site.test for site in sites.values()]
    if line == BASELINES:
        for name, networks in baselines(sites, module, seed).items():
            yield name, error_of(list(map(predictions_of, networks, tests)), sites)
        return
    method, plan = RUNS[line]
    if line == "no-matching" and not tests[0].y.is_floating_point():
        plan = plan | PRIOR
    loaders = {
        name: (DataLoader(TensorDataset(*site.train)), DataLoader(TensorDataset(*site.test)))
        for name, site in sites.items()
    }
    result = panmesh.simulate_sites(loaders, model=module, methods=method, seeds=seed, plan=plan)
    predictions = [
        torch.as_tensor(result.models[name].predict(site.test.x)).flatten()
        for name, site in sites.items()
    ]
    yield line, error_of(predictions, sites)


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", nargs="+", choices=DATA_SETS, default=list(DATA_SETS))
    parser.add_argument("--lines", nargs="+", choices=LINES, default=LINES)
    parser.add_argument("--seeds", nargs="+", type=int, default=[0, 1])
    parser.add_argument("--downloads", type=Path, default=Path("runs/downloads"))
    options = parser.parse_args(arguments)

    errors: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for data in options.data:
        sites = DATA_SETS[data](options.downloads)
        for line in options.lines:
            for seed in options.seeds:
                for name, error in measure(line, sites, MODULES[data], seed):
                    print(f"{data}, {name}, seed {seed}: {error:.2f}", flush=True)
                    errors[name][data].append(error)

    print(f"\n{'':20}", *(f"{data:>8}" for data in options.data))
    for name, by_data in errors.items():
        print(f"{name:20}", *(f"{fmean(by_data[data]):8.1f}" for data in options.data))


if __name__ == "__main__":
    torch.set_num_threads(1)  # another number of threads rounds sums differently
    warnings.simplefilter("ignore", panmesh.PanmeshWarning)
    main()
