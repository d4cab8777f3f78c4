"""Small tables of the kinds that real sites have, and short ways to read them."""

from pathlib import Path

import numpy as np
import pandas as pd

from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Samples
from peer.data.loading.loading import read_data
from peer.plan import Plan


def read(spec, **keys):
    """Return all labelled rows of a table in the file's order, encoded for a custom model."""
    data = read_data(spec, Plan(n=2, model="custom", **keys), dealt=True)
    found, (site,) = data.dataset(quiet=True), data.sites
    order = np.argsort(np.concatenate([site.train, site.test]))
    x = np.concatenate([found.train_x, found.test_x])[order]
    y = np.concatenate([found.train_y, found.test_y])[order]
    return Samples(
        (x, y), None, found.class_names, left_out=found.left_out, features=found.features
    )


def card_of(data):
    return ModelCard(
        "mlp", None, 0, data.schema, data.left_out, statistics=data.statistics,
        encoding=data.encoding, dialect=data.dialect, labels=data.labels,
    )  # fmt: skip


def clinic(seed, rows=80):
    """Return a site's rows. `cost` and `state` depend on age, ward and smoker."""
    rng = np.random.default_rng(seed)
    age = rng.normal(50 + seed, 10, rows).round(1)
    ward = rng.choice(["east", "west", "Süd"], rows)
    smoker = rng.choice(["yes", "no"], rows)
    risk = (age - 50) / 10 + 2 * (ward == "east") - (smoker == "no") + rng.normal(0, 0.1, rows)
    days = pd.to_timedelta(rng.permutation(700)[:rows], "D")
    return pd.DataFrame(
        {
            "patient id": 70_000 + rng.permutation(9000)[:rows],
            "age": age,
            "ward": ward,
            "smoker": smoker,
            "blood pressure": np.where(
                np.arange(rows) % 7 == 3, np.nan, rng.integers(90, 180, rows)
            ),
            "seen": pd.Timestamp("2023-01-01") + days,
            "floor": 2,
            "remark": [f"came back, visit {seed}-{i}" for i in range(rows)],
            "cost": (5000 + 1000 * risk).round(2),
            "state": np.where(risk > 0.3, "ill", "well"),
        }
    )


def clinics(folder, count=4):
    """Write sites of unequal size, each saved another way; return their paths."""
    ways = ({}, {"sep": ";", "decimal": ",", "encoding": "cp1252"}, {"sep": "\t", "na_rep": "?"})
    paths = [Path(folder, f"clinic {4 * i + 2}.csv") for i in range(count)]
    for i, path in enumerate(paths):
        clinic(i, 60 + 20 * i).to_csv(path, index=False, **ways[i % 3])
    return paths
