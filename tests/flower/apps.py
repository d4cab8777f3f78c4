"""Small Flower apps, written into a folder, and Flower's own run of them without a network."""

import copy
import json
import textwrap
import threading
from contextlib import chdir
from types import SimpleNamespace

import numpy as np

from peer.base.flower_app import FlowerApp
from peer.learning.flower.build import OpenApp
from peer.learning.flower.running import import_flower
from peer.plan import Plan

PROJECT = """
[project]
name = "small"
version = "1.0"

[tool.flwr.app]
publisher = "tests"

[tool.flwr.app.components]
serverapp = "small.app:server"
clientapp = "small.app:client"

[tool.flwr.app.config]
rounds = 4
groups = 1
jitter = 0.0
optimiser.lr = 0.5
"""
TASK = '''
import json, pathlib
import os
import numpy as np
from flwr.app import *
from flwr.clientapp import ClientApp
from flwr.serverapp import ServerApp

def samples(context, count, part):
    index = context.node_config["partition-id"]
    x = np.random.default_rng([index, part]).normal(size=(count, 5))
    return x, (x @ [2, -1, 1, 0, 1] > 0) ^ (index % context.run_config["groups"] == 1)

def initial():
    return [np.linspace(-0.1, 0.1, 5), np.zeros(1, np.float32)]

def trained(w, b, context, lr, t):
    """The number of examples differs by peer and by round."""
    x, y = samples(context, 30 + 20 * ((context.node_config["partition-id"] * t) % 5), 0)
    for _ in range(3):
        error = 1 / (1 + np.exp(-x @ w - b)) - y
        w, b = w - lr * error @ x / len(y), (b - lr * error.mean()).astype(np.float32)
    return [w + context.run_config["jitter"] * np.random.normal(size=5), b], len(y)

def scored(w, b, context):
    x, y = samples(context, 100, 1)
    margin = (x @ w + b) * (2 * y - 1)
    return float(np.logaddexp(0, -margin).mean()), float((margin > 0).mean())

def note(file, call):
    with file.open("a") as opened:
        opened.write(json.dumps(call) + "\\n")

def counting(message, context, call_next):
    """A mod that counts the calls in the state, and notes them in a file."""
    kind = message.metadata.message_type
    counts = context.state.setdefault("counts", MetricRecord())
    counts[kind] = counts.get(kind, 0) + 1
    (config,) = message.content.config_records.values()
    call = {"kind": kind, "count": counts[kind], **config, **context.node_config}
    note(pathlib.Path(__file__).with_name("calls.jsonl"), call)
    if cache := os.getenv("CALLS_OF_ALL_PROCESSES"):
        note(pathlib.Path(cache), call)
    return call_next(message, context)
'''
MESSAGES = """
from flwr.serverapp.strategy import *

client = ClientApp(mods=[counting])
server = ServerApp()

def record(arrays):
    return ArrayRecord({name: Array(own) for name, own in zip(("w", "b"), arrays)})

@client.train()
def train(message, context):
    config = message.content["config"]
    w, b = message.content["arrays"].to_numpy_ndarrays()
    arrays, count = trained(w, b, context, config["lr"], config["server-round"])
    metrics = MetricRecord({"num-examples": count, "calls": context.state["counts"]["train"]})
    return Message(RecordDict({"arrays": record(arrays), "metrics": metrics}), reply_to=message)

@client.evaluate()
def evaluate(message, context):
    loss, accuracy = scored(*message.content["arrays"].to_numpy_ndarrays(), context)
    metrics = MetricRecord({"eval_loss": loss, "eval_acc": accuracy, "num-examples": 100})
    return Message(RecordDict({"metrics": metrics}), reply_to=message)

class Slowing(FedAvg):
    def configure_train(self, server_round, arrays, config, grid):
        config["lr"] *= 0.9
        return super().configure_train(server_round, arrays, config, grid)

@server.main()
def main(grid, context):
    Slowing().start(
        grid, record(initial()), context.run_config["rounds"],
        train_config=ConfigRecord({"lr": context.run_config["optimiser.lr"]}),
        evaluate_fn=lambda t, arrays: np.savez("central.npz", *arrays.to_numpy_ndarrays()),
    )
"""
NUMPY_CLIENT = """
from flwr.client import NumPyClient
from flwr.server import LegacyContext, ServerAppComponents, ServerConfig
from flwr.server.strategy import FedAvg
from flwr.server.workflow import DefaultWorkflow, SecAggPlusWorkflow

class Client(NumPyClient):
    def __init__(self, context):
        self.own = context

    def get_parameters(self, config):
        return initial()

    def fit(self, parameters, config):
        arrays, count = trained(*parameters, self.own, config["lr"], config["server-round"])
        return arrays, count, {"calls": self.own.state["counts"]["train"], "note": "a text"}

    def evaluate(self, parameters, config):
        loss, accuracy = scored(*parameters, self.own)
        return loss, 100, {"accuracy": accuracy}

def server_fn(context):
    lr = context.run_config["optimiser.lr"]
    strategy = FedAvg(
        on_fit_config_fn=lambda t: {"lr": lr * 0.9**t, "server-round": t},
        on_evaluate_config_fn=lambda t: {"server-round": t},
        evaluate_fn=lambda t, arrays, config: np.savez("central.npz", *arrays),
    )
    return ServerAppComponents(strategy=strategy, config=ServerConfig(context.run_config["rounds"]))

client = ClientApp(lambda context: Client(context).to_client(), mods=[counting])
server = ServerApp(server_fn=server_fn)
"""
MEAN = {"app_server": "replaced"}
"""The key of a plan that names the mean, and so needs no check of an app's own server code."""
APIS = {"messages": MESSAGES, "numpy-client": NUMPY_CLIENT}


def write_app(folder, api="messages", *, edits=None, main=None):
    """Return the app's folder. `edits` replace parts of its code, and `main` its ServerApp."""
    code = TASK + APIS[api]
    for old, new in (edits or {}).items():
        assert code.count(old) == 1, old
        code = code.replace(old, new)
    if main is not None:
        code += "\nserver = ServerApp()\n@server.main()\ndef main(grid, context):\n"
        code += textwrap.indent(textwrap.dedent(main), "    ")
    app = folder / "app"
    (app / "small").mkdir(parents=True, exist_ok=True)
    (app / "pyproject.toml").write_text(PROJECT, encoding="utf-8")
    (app / "small" / "app.py").write_text(code, encoding="utf-8")
    return app


def calls(app, kind, index):
    """Return what the mod has noted of a peer's real calls; or of all, if `app` is `all_calls`."""
    file = app / "small" / "calls.jsonl" if app.is_dir() else app
    lines = file.read_text(encoding="utf-8").splitlines()
    noted = map(json.loads, lines)
    return [call for call in noted if (call["kind"], call["partition-id"]) == (kind, index)]


def learner_of(app, index=0, *, run_config=None, is_device=False, **keys):
    plan = Plan(n=4, model="flower", **keys)
    return OpenApp(FlowerApp.of(app, run_config), plan).learner(index, is_device=is_device)


def by_flower(folder, n):
    """Return the final arrays of the whole ServerApp, whose Grid calls the ClientApp directly.

    The app saves them as central.npz."""
    import_flower()
    from flwr.app import Context, RecordDict

    from peer.learning.flower.importing import import_app

    app = FlowerApp.of(folder)
    server, client = (own.app for own in import_app(app, 0)[:2])
    config = app.whole_run_config()
    nodes = {10 + i: {"partition-id": i, "num-partitions": n} for i in range(n)}
    contexts = {node: Context(1, node, own, RecordDict(), config) for node, own in nodes.items()}
    lock = threading.Lock()

    def send_and_receive(messages, timeout=None):
        with lock:
            sent = map(copy.deepcopy, messages)
            return [client(own, contexts[own.metadata.dst_node_id]) for own in sent]

    run = SimpleNamespace(run_id=1)
    grid = SimpleNamespace(run=run, get_node_ids=nodes.keys, send_and_receive=send_and_receive)
    with chdir(folder):
        server(grid, Context(1, 1, {}, RecordDict(), config))
    (folder / "small" / "calls.jsonl").unlink()
    return [*np.load(folder / "central.npz").values()]
