"""A Flower app that adds secret noise, and counts its trainings as a privacy accountant would.

Its bias stays in `context.state`. A node's config has its `name`, its `rows` and `is-opposed`.
"""

import secrets
import zlib

import numpy as np
from flwr.app import ArrayRecord, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import FedAvg

client = ClientApp()
server = ServerApp()


def samples(config, part):
    """Return inputs [m, 4] and labels [m]. Each node has a threshold of its own."""
    node = zlib.crc32(config["name"].encode())
    x = np.random.default_rng([node, part]).normal(size=(config["rows"], 4))
    return x, (x @ [2, -1, 1, 0] > node % 3 - 1.5) ^ config["is-opposed"]


def scores(weights, bias, config):
    x, y = samples(config, 1)
    margin = (x @ weights + bias) * (2 * y - 1)
    return {"loss": float(np.logaddexp(0, -margin).mean()), "accuracy": float((margin > 0).mean())}


def _model(message, context):
    (weights,) = message.content["arrays"].to_numpy_ndarrays()
    (bias,) = context.state.get("bias", ArrayRecord([np.zeros(1)])).to_numpy_ndarrays()
    return weights, bias


@client.train()
def train(message, context):
    weights, bias = _model(message, context)
    x, y = samples(context.node_config, 0)
    error = 1 / (1 + np.exp(-x @ weights - bias)) - y
    # The simulator repeats this module's secrets for a seed, which it cannot do for numpy's.
    noise = np.random.default_rng(secrets.randbits(64)).normal(0, 0.01, 4)
    arrays = ArrayRecord([weights - error @ x / len(y) + noise])
    context.state["bias"] = ArrayRecord([bias - error.mean()])
    spent = context.state.setdefault("spent", MetricRecord({"trainings": 0}))
    spent["trainings"] += 1
    metrics = MetricRecord({"num-examples": len(y), "counted": spent["trainings"]})
    return Message(RecordDict({"arrays": arrays, "metrics": metrics}), reply_to=message)


@client.evaluate()
def evaluate(message, context):
    found = scores(*_model(message, context), context.node_config)
    metrics = MetricRecord(found | {"num-examples": context.node_config["rows"]})
    return Message(RecordDict({"metrics": metrics}), reply_to=message)


@server.main()
def main(grid, _):
    FedAvg().start(grid, ArrayRecord([np.linspace(-0.1, 0.1, 4)]), 4)
