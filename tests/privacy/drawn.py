"""Made-up tables with canaries, and plans that are drawn from all keys.

It uses nothing that release 0.4.0 lacks, so the properties can be run against that release, too.
"""

import os

import numpy as np
import pandas as pd
from pydantic import BaseModel

from panmesh import Plan
from peer.errors import UserError
from peer.runtime.start.plan_check import check_plan

ZIPS = (1357924, 8642097, 5550173)
CLASSES = ["healthy", "ill", "none"]
ENCODING = {
    "columns": [
        {"name": "age", "centre": 55, "scale": 12},
        {"name": "weight", "centre": 75, "scale": 10, "indicator": True},
        {"name": "smoker", "kind": "yes-no"},
        {"name": "ward", "kind": "category", "categories": ["medical", "surgical"]},
        {"name": "seen", "kind": "date", "centre": 19_000, "scale": 300},
    ],
    "clip": 5,
    "classes": CLASSES,
}


def seeds(count):
    """Return the seeds of a property. PRIVACY_SEEDS=100:300 tries others."""
    return range(*map(int, os.environ.get("PRIVACY_SEEDS", f"0:{count}").split(":")))


def patients(seed, rows=120):
    """Return a site's table. Each name has ten rows, and each `ssn` two."""
    rng = np.random.default_rng(seed)
    age = rng.normal(55, 12, rows).round()
    number = np.arange(rows)
    columns = {
        "name": [f"canary-name-{at}" for at in number // 10],
        "nurse": rng.choice(["canary-nurse-a", "canary-nurse-b"], rows),
        "ssn id": [f"canary-ssn-{at}" for at in number // 2],
        "zip": rng.choice(ZIPS, rows),
        "age": age,
        "weight": rng.normal(75, 10, rows).round(1),
        "smoker": rng.choice(["yes", "no"], rows),
        "ward": rng.choice(["medical", "surgical", "canary-ward"], rows),
        "seen": (np.datetime64("2021-01-01") + rng.integers(0, 900, rows)).astype(str),
        "year": np.repeat([2021, 2022, 2023], [rows * 7 // 10, rows // 5, rows])[:rows],
        "part": rng.choice(["train", "test"], rows, p=[0.8, 0.2]),
        "country": "here",
        "diagnosis": np.where(age + rng.normal(0, 8, rows) > 55, "ill", "healthy"),
    }
    return pd.DataFrame(columns)


def all_keys(table=Plan, prefix=""):
    """Return the JSON schema of every key of a plan, by its dotted name."""
    keys, schemas = {}, table.model_json_schema()["properties"]
    for name, field in table.model_fields.items():
        if isinstance(field.default, BaseModel):
            keys |= all_keys(type(field.default), f"{prefix}{name}.")
        else:
            keys[prefix + name] = schemas[name]
    return keys


_TEXTS = ["name", "nurse", "ssn id", "smoker", "ward", "seen", "part", "country", "diagnosis"]
_SECRET = ["name", "Name", "NURSE", "nurse", "SSN_ID", "zip"]
_SHARP = {
    "table.label": [*_SECRET, "ward", "ill"],
    "table.omit": [[], ["age"], _TEXTS],
    "table.keep": _SECRET,
    "table.categorical": _SECRET,
    "table.subject": [*_SECRET, None],
    "table.group": ["country", "Name", "ward"],
    "table.positive": ["ill", "none"],
    "table.split_column": ["part"],
    "table.split_by_time": ["year", "seen"],
    "table.train_rows": [1, 50],
    "classes": [2, 3, 50],
    "class_names": [CLASSES, CLASSES[:2]],
    "encoding.classes": [[], CLASSES],
    "encoding.columns": [
        [],
        [
            {"name": "NAME", "kind": "category", "categories": ["x"], "optional": True},
            {"name": "age"},
        ],
        [{"name": "zip", "scale": 1e-9}, {"name": "weight"}],
        [{"name": "weight", "clip": 64, "log": {"scale": 0.01}}, {"name": "age", "clip": 64}],
        [{"name": "seen"}, {"name": "smoker", "kind": "date"}, {"name": "age", "scale": 50}],
    ],
    "share": ["models", "sums"],
    "epsilon": [None, 2, 8],
}
"""The keys that are drawn most often, with values that reach for the canaries."""
_VALUES = _SHARP | {
    "name": ["other"], "n": [3], "min_peers": [3], "rounds": [2], "until": ["open"], "pace": ["2h"],
    "devices": [["a", "b", "c"]], "start": ["0" * 32], "model_digest": ["0" * 32],
    "module": ["0" * 32 + "-2"], "app_server": ["replaced"],
    "method": ["local", "fedavg", "panm-grad"], "model": ["sklearn-sgd", "custom"],
    "data": ["digits"], "task.metric": ["auc"], "task.class_weights": ["balanced", {"ill": 1e6}],
    "table.text": ["name"], "table.test_from": [2023], "encoding.target": [{"centre": 75}],
    "encoding.log_target": [{"centre": 4}],
    "pretrained.revision": ["main"], "lora.targets": [["query"]], "training.personal": ["head"],
    "partition.names": [["here", "medical", "c"]], "partition.sizes": [[3]], "rolling": [True],
    "network.request_timeout": [40], "network.round_timeout": [50], "network.suspicion": [30],
    "network.probe_timeout": [5], "network.probe_interval": [2],
    "partition.assignment": [[0, 0, 0]],
    "training.buffers": [["*"]], "training.tailor": [["batch"], ["lr", "steps", "prior"]],
}  # fmt: skip
_TOGETHER = [
    {
        "partition.kind": "natural",
        "table.group": "country",
        "partition.train_per_peer": 500,
        "n": 3,
    },
    {"table.split_by_time": "year", "table.test_from": 2023},
    {"table.split_by_time": "seen", "table.test_from": "2023-01-01"},
    {"task.kind": "regression", "table.label": "zip", "encoding.target": {"scale": 1e6}},
    {"method": "local", "table.label": "ward", "table.omit": [*_TEXTS[:4], *_TEXTS[5:]]}
    | {"encoding.columns": [], "encoding.classes": [], "encoding.clip": None},
    {"epsilon": None, "privacy.noise": 3, "privacy.epsilon": 4}
    | {"until": 3, "rolling": False, "pace": 0},
]
"""Keys that make a valid plan only together."""
KEYS = all_keys()


def values_of(key):
    """Return the values that are drawn for a key: those above, or some that its type allows."""
    if key in _VALUES:
        return _VALUES[key]
    by_type = {"boolean": [False, True], "integer": [1, 2, 16], "number": [1e-6, 0.3, 0.9, 2.0]}
    options = KEYS[key].get("anyOf", [KEYS[key]])
    return [value for own in options for value in own.get("enum", by_type.get(own.get("type"), []))]


def with_keys(plan, keys):
    """Return a plan with other values of some dotted keys. Raises ValueError."""
    table = plan.model_dump(exclude_defaults=True)
    for dotted, value in keys.items():
        *names, key = dotted.split(".")
        (table.setdefault(names[0], {}) if names else table)[key] = value
    return Plan.model_validate(table)


def drawn_change(rng, plan):
    """Return some keys, and the plan with them, which a node would serve."""
    while True:
        names = [*rng.sample([*_SHARP], rng.randint(0, 2)), *rng.sample([*KEYS], rng.randint(0, 3))]
        keys = {key: rng.choice(values_of(key)) for key in names}
        keys |= rng.choice(_TOGETHER) if rng.random() < 0.3 else {}
        try:
            changed = with_keys(plan, keys)
            check_plan(changed, central=True)
        except (ValueError, UserError):
            continue
        return keys, changed


def first_plan(level, **keys):
    """Return a quick plan of a level of privacy, from 1 to 3, with some dotted keys."""
    plan = Plan(
        method="auto", data="own", min_peers=3, rounds=2, until="open", pace="1h",
        table={"label": "diagnosis", "omit": "nurse"}, training={"steps": 2, "batch": 16},
        network={"request_timeout": 30, "probe_timeout": 5},
    )  # fmt: skip
    levels = {1: {}, 2: {"share": "sums"}, 3: {"epsilon": 4, "encoding": ENCODING}}
    return with_keys(with_keys(plan, levels[level]), keys)
