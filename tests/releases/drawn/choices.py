"""The choices that make a program, and how a seed draws them."""

import random
from dataclasses import dataclass, field, fields

CODES = {
    "built-in": 2,
    "module": 3,
    "step": 6,
    "evaluate": 1,
    "both": 1,
    "lightning": 2,
    "flower": 5,
}
"""The kinds of code, and their weights. A kind with more choices is drawn more often."""
WITH_STEP = ("step", "both")
WITH_EVALUATE = ("evaluate", "both")
WITH_LOSS = (*WITH_STEP, "lightning")

METHODS = {"auto": 5, "fedavg": 3, "panm-grad": 2, "panm-loss": 1, "cfl": 1, "local": 1}
GRAPH_METHODS = {"dpsgd": 3, "auto": 2, "panm-grad": 1, "random": 1}
KEYS = {
    "final.blend": (0.35, [True, True, True, False]),
    "network.quantisation": (0.1, [0, 8]),
    "seed": (0.2, [1, 2]),
}
"""Keys of the plan, each with its probability and its values."""
TRAINING_KEYS = {
    "training.epochs": (0.25, [1, 2, 3]),
    "training.lr": (0.2, [0.03, 0.1]),
    "training.batch": (0.1, [8, 32]),
}
MODULE_KEYS = {"tailored": (0.4, [True, True, True, False])}


@dataclass(frozen=True)
class Choices:
    """All that decides a program's text.

    Fixed cases leave out what has its default. So a default never changes, and that of a new choice
    gives the text that there was without it.
    """

    code: str
    call: str
    method: str
    sites: int = 2
    rounds: int = 2
    keys: dict = field(default_factory=dict)
    labels: str = "shared"
    task: str = "classes"
    samples: int = 64
    data: str = "pair"
    batching: str = "shuffled"
    network: str = "convolution"
    is_instance: bool = False
    augmentation: str | None = None
    optimiser: str = "new in each round"
    measure: str = "number"
    api: str = "messages"
    app_saves: str | None = None
    app_state: str | None = None
    export: str | None = None
    has_out: bool = False
    is_resumed: bool = False

    def __repr__(self):
        """Return the call that makes these choices, without the defaults."""
        plainest = Choices(None, None, None)
        names = [choice.name for choice in fields(self)]
        changed = [name for name in names if getattr(self, name) != getattr(plainest, name)]
        arguments = ", ".join(f"{name}={getattr(self, name)!r}" for name in changed)
        return f"Choices({arguments})"


def draw(seed):
    """Return the choices of a seed."""
    rng = random.Random(seed)
    code = _weighted(rng, CODES)
    calls = {"simulate_topology": 2, "run": 4}
    if code != "flower":
        calls["simulate_sites"] = 3
    call = _weighted(rng, calls)
    chosen = {
        "method": _weighted(rng, GRAPH_METHODS if call == "simulate_topology" else METHODS),
        "sites": rng.choice([2, 3, 4, 4]),
        "rounds": rng.choice([2, 3, 4, 6]),
        "labels": rng.choice(["shared", "conflicting"]),
        "samples": rng.choice([24, 64, 96]),
        "keys": _draw_keys(rng, code),
    }
    if call == "run":
        chosen["is_resumed"] = rng.random() < 0.35
    else:
        chosen["has_out"] = rng.random() < 0.2
    if call == "simulate_topology" and chosen["has_out"]:
        chosen["is_resumed"] = rng.random() < 0.4
    if code == "flower":
        chosen |= _draw_app(rng)
    else:
        chosen["task"] = _weighted(rng, {"classes": 10, "two classes": 1, "number": 2})
    if code not in ("flower", "built-in"):
        chosen |= _draw_torch_code(rng, code, chosen["task"])
    if call != "simulate_topology":
        chosen["export"] = _draw_export(rng, code)
    return Choices(code, call, **chosen)


def _weighted(rng, weights):
    return rng.choices([*weights], [*weights.values()])[0]


def _draw_keys(rng, code):
    offered = dict(KEYS)
    if code != "flower":
        offered |= TRAINING_KEYS
    if code not in ("flower", "built-in"):
        offered |= MODULE_KEYS
    keys = {}
    for key, (probability, values) in offered.items():
        if rng.random() < probability:
            keys[key] = rng.choice(values)
    return keys


def _draw_app(rng):
    return {
        "api": _weighted(rng, {"messages": 2, "NumPyClient": 1}),
        "app_saves": rng.choice([None, "after training", "after evaluating"]),
        "app_state": rng.choice([None, "counter", "arrays"]),
    }


def _draw_torch_code(rng, code, task):
    chosen = {
        "data": _weighted(rng, {"pair": 7, "triple": 2, "loader": 1, "datasets": 1, "arrays": 1}),
        "batching": _weighted(rng, {"shuffled": 5, "in order": 1, "whole": 1, "sampler": 1}),
        "is_instance": rng.random() < 0.2,
        "network": _weighted(rng, {"convolution": 3, "batch norm": 1, "dropout": 1, "frozen": 1}),
    }
    if code == "both" and chosen["data"] == "arrays":
        chosen["data"] = "pair"  # panmesh cannot tell (x, y) from (train, test) there
    augmentations = {None: 4, "noise in the loader": 1}
    if code in WITH_LOSS:
        augmentations |= {"noise": 3, "mixup": 1}
        chosen["optimiser"] = rng.choice(["new in each round", "kept", "kept with a schedule"])
    if code in WITH_LOSS and task == "classes":
        augmentations["label smoothing"] = 1
    chosen["augmentation"] = _weighted(rng, augmentations)
    if code in (*WITH_EVALUATE, "lightning"):
        chosen["measure"] = rng.choice(["number", "by name"])
    return chosen


def _draw_export(rng, code):
    if code == "flower":
        return rng.choice([None, "npz", "safetensors"])
    if code in ("built-in", "both"):
        return rng.choice([None, "safetensors"])
    return _weighted(rng, {None: 5, "safetensors": 5, "pt2": 1})
