"""Small federations that make every kind of model, of a table whose columns are not sorted."""

import numpy as np
import pandas as pd
import pytest

from peer.learning.blend.weighing import weights
from peer.plan import Plan
from peer.tables.models.candidates import TableCandidates
from peer.tables.models.own_models import OwnTableModels
from tests.peer.export.asking import peer
from tests.peer.learning.blend.test_blend import OWN_SHARES
from tests.support.bootstrapped import federate
from tests.support.simulator.light import shrink_forests

COLUMNS = ["weight", "ward", "pulse", "smoker", "age"]

_SUMS = {"n": 3, "method": "auto", "final": {"sums": True}}
_BLEND = {"method": "auto"}
PLANS = {
    "sums-classes": (2, _SUMS),
    "sums-numbers": (0, _SUMS),
    "blend-several": (3, _BLEND),
    "blend-numbers": (0, _BLEND),
    "fedavg-classes": (2, {"method": "fedavg"}),
    "local-numbers": (0, {"method": "local"}),
    "ditto-classes": (2, {"method": "ditto"}),
    "sklearn-several": (3, {"method": "random", "model": "sklearn-mlp"}),
    "personal-classes": (2, {"method": "random", "training": {"personal": ["head"]}}),
    "personal-blend-numbers": (0, _BLEND | {"training": {"personal": ["head"]}}),
}
"""The number of classes of each kind, which is 0 for numbers, and the keys of its plan."""
KINDS = [*PLANS, "common-classes", "common-numbers"]


def table(seed, rows, classes=0):
    """Return the `COLUMNS` and the label y. The numbers have like scales, so that nothing but the
    predictions shows a wrong order."""
    rng = np.random.default_rng(seed)
    weight, pulse, age = rng.normal(70, 10, (3, rows)).round(1)
    ward = rng.choice(["east", "west", "north"], rows)
    smoker = rng.choice(["no", "yes"], rows)
    y = 2 * (weight - 70) - (age - 70) + 8 * (ward == "east") + rng.normal(0, 2, rows)
    pulse[rng.random(rows) < 0.1] = np.nan
    if classes:
        y = np.array(["low", "top", "mid"])[np.digitize(y, [0, 15][: classes - 1])]
    columns = {"weight": weight, "ward": ward, "pulse": pulse, "smoker": smoker, "age": age}
    return pd.DataFrame(columns).assign(y=y)


def learn(kind, folder, source):
    """Return the path of a kind of model. `source` gives those of other kinds."""
    if kind not in PLANS:
        out = folder / "common.safetensors"
        peer(f"export --common --state {source(kind.replace('common', 'sums'))} --out {out}")
        return out
    classes, keys = PLANS[kind]
    training = {"optimiser": "adamw", "lr": 0.02, "steps": 8, "batch": 16}
    if "model" in keys:
        training = {}
    plan = {
        "n": 2,
        "rounds": 3,
        "data": "own",
        "table": {"label": "y"},
        "task": {"kind": "classification" if classes else "regression"},
        "network": {"linger": 20, "request_timeout": 30},
        **keys,
        "training": training | keys.get("training", {}),
    }
    for site in range(plan["n"]):
        table(site, 90, classes).to_csv(folder / f"{site}.csv", index=False)
    with pytest.MonkeyPatch.context() as patch:
        shrink_forests(patch, 8)
        # Every candidate gets weight, so that several networks share one module.
        patch.setattr(OwnTableModels, "shares", OWN_SHARES)
        patch.setattr(weights, "blend_weights", _equal_weights)
        patch.setattr(TableCandidates, "_is_unfit", lambda *_: False)
        return federate(Plan.model_validate(plan), folder, str(folder / "{}.csv"))[0].state


def _equal_weights(own, pooled, allowed, *, wary, tailored):
    return np.isin(np.arange(len(own.names)), allowed) / len(allowed)
