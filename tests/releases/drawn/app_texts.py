"""The files of a drawn Flower app, which trains a linear classifier in numpy."""

from tests.releases.drawn.code_texts import samples_text

PROJECT = """\
[project]
name = "drawn"
version = "1.0.0"

[tool.flwr.app]
publisher = "me"
components = { serverapp = "drawn_app:server", clientapp = "drawn_app:client" }
config = { lr = 0.3 }
"""

IMPORTS = """\
import numpy as np
from flwr.app import ArrayRecord, Message, MetricRecord, RecordDict
from flwr.client import NumPyClient
from flwr.clientapp import ClientApp
from flwr.common import ndarrays_to_parameters
from flwr.server import ServerAppComponents, ServerConfig, strategy
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import FedAvg
from scipy.special import softmax
"""

LEARNING = """\
INITIAL = [np.zeros((32, 4)), np.zeros(4)]


def probabilities(arrays, x):
    weights, bias = arrays
    return softmax(x.reshape(-1, 32) @ weights + bias, axis=1)


def score_of(arrays, site):
    x, y = samples(site, NEW)
    return measure(probabilities(arrays, x).argmax(1), y)


def trained(arrays, context):
    site, rate = context.node_config["partition-id"], context.run_config["lr"]
    x, y = samples(site, TRAIN)
    for _ in range(3):
        errors = (probabilities(arrays, x) - np.eye(4)[y]) / len(y)
        gradients = x.reshape(-1, 32).T @ errors, errors.sum(0)
        arrays = [array - rate * gradient for array, gradient in zip(arrays, gradients)]
{after_training}    return arrays, len(y)


def evaluated(arrays, context):
    site = context.node_config["partition-id"]
    x, y = samples(site, TEST)
    p = probabilities(arrays, x)
    loss = float(-np.log(p[range(len(y)), y]).mean())
{after_evaluating}    return loss, len(y), measure(p.argmax(1), y)
"""
SAVING = '    np.savez(f"saved-{site}.npz", *arrays)\n'
STATES = {
    None: "",
    "counter": """\
    calls = context.state.get("calls", {"count": 0})["count"]
    context.state["calls"] = MetricRecord({"count": calls + 1})
""",
    "arrays": '    context.state["replay"] = ArrayRecord([x[:8]])\n',
}

APIS = {
    "messages": """\
client, server = ClientApp(), ServerApp()


@client.train()
def train(message, context):
    arrays, count = trained(message.content["arrays"].to_numpy_ndarrays(), context)
    reply = {{"arrays": ArrayRecord(arrays), "metrics": MetricRecord({{"num-examples": count}})}}
    return Message(RecordDict(reply), reply_to=message)


@client.evaluate()
def evaluate(message, context):
    loss, count, accuracy = evaluated(message.content["arrays"].to_numpy_ndarrays(), context)
    metrics = MetricRecord({{"loss": loss, "accuracy": accuracy, "num-examples": count}})
    return Message(RecordDict({{"metrics": metrics}}), reply_to=message)


@server.main()
def main(grid, context):
    FedAvg().start(grid, ArrayRecord(INITIAL), {rounds})
""",
    "NumPyClient": """\
class Client(NumPyClient):
    def __init__(self, context):
        self.node = context

    def fit(self, parameters, config):
        return *trained(parameters, self.node), {{}}

    def evaluate(self, parameters, config):
        loss, count, accuracy = evaluated(parameters, self.node)
        return loss, count, {{"accuracy": accuracy}}


def client_fn(context):
    return Client(context).to_client()


def server_fn(context):
    averaging = strategy.FedAvg(initial_parameters=ndarrays_to_parameters(INITIAL))
    return ServerAppComponents(strategy=averaging, config=ServerConfig({rounds}))


client, server = ClientApp(client_fn), ServerApp(server_fn=server_fn)
""",
}


def app_files(choices):
    """Return the texts of the app's files, by their paths."""
    saving = {choices.app_saves: SAVING}
    learning = LEARNING.format(
        after_training=STATES[choices.app_state] + saving.get("after training", ""),
        after_evaluating=saving.get("after evaluating", ""),
    )
    api = APIS[choices.api].format(rounds=choices.rounds)
    code = "\n\n".join([IMPORTS, samples_text(choices), learning, api])
    return {"app/pyproject.toml": PROJECT, "app/drawn_app.py": code}
