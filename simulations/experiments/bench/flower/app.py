"""A Flower app that draws nothing: a small network learns digits, at clients of unequal sizes."""

from __future__ import annotations

import json
import time
from functools import cache
from pathlib import Path

import numpy as np
import torch
from flwr.app import ArrayRecord, ConfigRecord, Context, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.serverapp import Grid, ServerApp
from flwr.serverapp.strategy import FedAvg
from safetensors.torch import save_file
from sklearn.datasets import load_digits
from torch import nn

CLIENTS = 10
ROUNDS = 20
EPOCHS = 2
BATCH = 16

server = ServerApp()
client = ClientApp()


def _network() -> nn.Module:
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(64, 256), nn.Tanh(), nn.Linear(256, 10))


@cache
def _samples(index: int, clients: int) -> tuple[torch.Tensor, torch.Tensor]:
    x, y = load_digits(return_X_y=True)
    ends = np.cumsum(np.arange(clients) + clients)
    own = np.split(np.arange(len(y)), ends[:-1] * len(y) // ends[-1])[index]
    return torch.tensor(x[own] / 16, dtype=torch.float32), torch.tensor(y[own])


def _given(message: Message, context: Context) -> tuple[nn.Module, torch.Tensor, torch.Tensor]:
    """Return the network of a message, and the samples for it. Every fifth one is for testing."""
    network = _network()
    network.load_state_dict(message.content["arrays"].to_torch_state_dict())
    x, y = _samples(context.node_config["partition-id"], context.node_config["num-partitions"])
    chosen = (torch.arange(len(y)) % 5 == 0) == (message.metadata.message_type == "evaluate")
    return network, x[chosen], y[chosen]


def train(message: Message, context: Context) -> Message:
    """Train by SGD, on batches in their order."""
    network, x, y = _given(message, context)
    optimiser = torch.optim.SGD(network.parameters(), message.content["config"]["lr"])
    batches = [*zip(torch.split(x, BATCH), torch.split(y, BATCH), strict=True)]
    for inputs, labels in batches * EPOCHS:
        optimiser.zero_grad()
        torch.autograd.backward(nn.functional.cross_entropy(network(inputs), labels))
        optimiser.step()
    metrics = MetricRecord({"num-examples": len(y)})
    content = RecordDict({"arrays": ArrayRecord(network.state_dict()), "metrics": metrics})
    return Message(content, reply_to=message)


def evaluate(message: Message, context: Context) -> Message:
    """Report the accuracy."""
    network, x, y = _given(message, context)
    accuracy = float((network(x).argmax(1) == y).float().mean())
    metrics = MetricRecord({"accuracy": accuracy, "num-examples": len(y)})
    return Message(RecordDict({"metrics": metrics}), reply_to=message)


def main(grid: Grid, context: Context) -> None:  # noqa: ARG001
    """Run Flower's FedAvg, and write the model and the times at which the rounds have ended."""
    ends: list[float] = []
    result = FedAvg(min_train_nodes=CLIENTS, min_evaluate_nodes=CLIENTS).start(
        grid,
        ArrayRecord(_network().state_dict()),
        num_rounds=ROUNDS,
        train_config=ConfigRecord({"lr": 0.1}),
        evaluate_fn=lambda *_: ends.append(time.time()),
    )
    save_file(dict(result.arrays.to_torch_state_dict()), "model.safetensors")
    Path("ends.json").write_text(json.dumps(ends[1:]), encoding="utf-8")


client.train()(train)
client.evaluate()(evaluate)
server.main()(main)
