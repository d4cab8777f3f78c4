"""The workload under Flower's gRPC server and clients, with FedAvg. Each is a process of this file.

That is Flower at its fastest. Its SuperNodes would start a new process for each round, and a
federated evaluation would send the model once more. So the server scores each round by itself.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy.typing as npt
import torch
from flwr.client import NumPyClient, start_client
from flwr.common import ndarrays_to_parameters
from flwr.server import ServerConfig, start_server
from flwr.server.strategy import FedAvg
from torch import nn

from simulations.experiments.bench.links.workload import loaders, network, step

Arrays = Sequence[npt.NDArray[Any]]


def _arrays_of(module: nn.Module) -> Arrays:
    return [tensor.numpy() for tensor in module.state_dict().values()]


def _load(module: nn.Module, arrays: Arrays) -> None:
    module.load_state_dict(dict(zip(module.state_dict(), map(torch.tensor, arrays), strict=True)))


def learn(address: str, site: int) -> None:
    """Train the server's networks on one site's images."""
    torch.manual_seed(site)
    module, (training, _) = network(), loaders(site)

    def fit(arrays: Arrays, config: dict[str, int]) -> tuple[Arrays, int, dict[str, int]]:
        _load(module, arrays)
        step(module, training, config["t"])
        return _arrays_of(module), 1, {}  # all sites have as many images

    client = type("Client", (NumPyClient,), {"fit": staticmethod(fit)})()
    start_client(server_address=address, client=client.to_client(), insecure=True)


def serve(address: str, sites: int, rounds: int, scores: Path) -> None:
    """Run the rounds with all sites, and append the accuracy of each to the file of `scores`."""
    torch.manual_seed(0)
    module = network()
    batches = [batch for site in range(sites) for batch in loaders(site)[1]]

    def score(t: int, arrays: Arrays, _: object) -> None:
        if t:
            _load(module, arrays)
            hits = torch.cat([module(x).argmax(1) == y for x, y in batches])
            with scores.open("a", encoding="ascii") as file:
                file.write(f"{float(hits.float().mean())}\n")

    strategy = FedAvg(
        fraction_evaluate=0,
        min_fit_clients=sites,
        min_available_clients=sites,
        initial_parameters=ndarrays_to_parameters(_arrays_of(module)),
        on_fit_config_fn=lambda t: {"t": t},
        evaluate_fn=score,
    )
    start_server(server_address=address, config=ServerConfig(rounds), strategy=strategy)


if __name__ == "__main__":
    match sys.argv[1:]:
        case "client", address, site:
            learn(address, int(site))
        case "server", address, sites, rounds, scores:
            serve(address, int(sites), int(rounds), Path(scores))
