"""Small tables with a known rule and ordinary troubles, and how `auto` does on them.

python -m tests.support.troubled FIRST LAST    # a line for each seed, and the totals
"""

import sys
import tempfile
import warnings
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pandas as pd

from panmesh import load_model
from peer.base.logs import collected_warnings, warn_once
from peer.base.sources import Sources
from peer.learning.blend.registry import tell_of_limits
from peer.plan.tables.data import TablePlan
from peer.tables.export.rows import any_rows
from simulations.experiments.sites import jobs
from simulations.experiments.sites.lines import Lines
from simulations.experiments.sites.planning import plan_sites, read_sites
from simulations.running.maker import ComputeOptions

LIMIT = 1.15
"""The error of `auto`, over that of the better of pooled ridge regression and LightGBM."""
COLUMNS = ("plain", "scale", "offset", "tail", "tail in sum", "gaps", "mostly zero", "rare value")
LABELS = ("plain", "scale", "offset", "tail", "bounded", "often zero", "classes", "rare class")
CAUSES = ("so rare", "clips them", "over the limit", "are of the class", "left out")
"""Words of the notes that say why a model is worse."""
EFFECTS = ("line", "line", "line", "step", "bend")


class Troubles(NamedTuple):
    """What a seed has drawn. Each of the `columns` has a trouble and an effect on the label."""

    seed: int
    sites: int
    rows: int
    columns: tuple
    idle: int
    label: str

    @classmethod
    def of(cls, seed):
        rng = np.random.default_rng([seed, 0])
        count = rng.integers(3, 7)
        columns = zip(rng.choice(COLUMNS, count), rng.choice(EFFECTS, count), strict=True)
        return cls(
            seed,
            sites=int(rng.integers(3, 5)),
            rows=int(rng.choice([80, 150, 300])),
            columns=tuple((str(trouble), str(effect)) for trouble, effect in columns),
            idle=int(rng.choice([0, 0, 3, 30, 150])),
            label=str(rng.choice(LABELS)),
        )

    def table(self, rows, draw):
        """Return a table with the label y. All tables of a seed have the same rule."""
        rule = np.random.default_rng([self.seed, 1])
        rng = np.random.default_rng([self.seed, 2, draw])
        table = {}
        signal = np.zeros(rows)
        for at, (trouble, effect) in enumerate(self.columns):
            table[f"x{at}"], acting = _column(trouble, rows, rule, rng)
            if trouble in ("tail in sum", "mostly zero", "rare value") or effect == "line":
                shaped = acting
            else:
                shaped = 2.0 * (acting > 0.3) if effect == "step" else 1.5 * np.abs(acting) - 1.2
            signal += rule.choice([-1, 1]) * rule.uniform(0.5, 1.5) * shaped
        for at in range(self.idle):
            table[f"idle{at}"] = rng.normal(size=rows).round(2)
        noise = rule.choice([0.3, 0.6, 1.0]) * rng.normal(size=rows)
        return pd.DataFrame(table | {"y": _label(self.label, signal + noise, rng)})


def _column(trouble, rows, rule, rng):  # noqa: PLR0911
    """Return a column as the table has it, and as it acts on the label."""
    z = rng.normal(size=rows)
    if trouble == "scale":
        return (z + 3) * 10.0 ** rule.choice([-6, -3, 4, 9]), z
    if trouble == "offset":
        return (20 * z + 10.0 ** rule.choice([4, 9, 11])).round(1), z
    if trouble == "tail":
        return np.exp(3 + rule.choice([1, 2, 3.5]) * z), z
    if trouble == "tail in sum":
        values = np.exp(rule.choice([0.8, 1.2]) * z)
        return values, values / 2 - 0.8
    if trouble == "gaps":
        return np.where(rng.random(rows) < rule.choice([0.05, 0.3]), np.nan, z), z
    if trouble == "mostly zero":
        days = (rng.random(rows) < rule.choice([0.03, 0.1])) * rng.integers(1, 21, rows)
        return days, days / 3
    if trouble == "rare value":
        kinds = rng.choice(4, rows, p=[0.6, 0.3, 0.07, 0.03])
        return np.array(["red", "green", "blue", "grey"])[kinds], np.array([0, 1, -2, 3])[kinds]
    return z.round(3), z


def _label(trouble, z, rng):
    if trouble == "tail":
        # The tails of the columns must not make labels that are beyond any table.
        return np.exp(5 + 0.5 * z.clip(-8, 8))
    if trouble == "often zero":
        return np.where(z > 1, rng.gamma(4, 50, len(z)) * z.clip(1), 0)
    if trouble in ("classes", "rare class"):
        return np.where(z > (0 if trouble == "classes" else 2.5), "ill", "well")
    bounded = (85 + 8 * z).clip(0, 100)
    return {"plain": z, "scale": 1e-5 * z, "offset": 1.7e9 + 5 * z, "bounded": bounded}[trouble]


def pooled_errors(train, new):
    """Return the errors of ridge or logistic regression and of LightGBM, on all training rows."""
    import lightgbm
    from sklearn.impute import SimpleImputer
    from sklearn.linear_model import LogisticRegressionCV, RidgeCV
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import StandardScaler

    both = pd.get_dummies(pd.concat([train, new]).drop(columns="y"), dtype=float)
    x, new_x = np.split(both.to_numpy(float), [len(train)])
    is_number = train.y.dtype.kind == "f"
    y, truth = (
        own.y.to_numpy() if is_number else (own.y == "ill").to_numpy() for own in (train, new)
    )
    # LightGBM keeps its labels in float32.
    centre, scale = (y.mean(), y.std()) if is_number else (0, 1)
    linear = RidgeCV(np.logspace(-2, 4, 13))
    if not is_number:
        linear = LogisticRegressionCV(Cs=6, cv=3, scoring="neg_brier_score", max_iter=300)
    kind = lightgbm.LGBMRegressor if is_number else lightgbm.LGBMClassifier
    errors = []
    for model in (
        make_pipeline(SimpleImputer(add_indicator=True), StandardScaler(), linear),
        kind(n_jobs=1, verbose=-1),
        kind(n_jobs=1, verbose=-1, num_leaves=8, learning_rate=0.05, min_child_samples=10),
    ):
        with warnings.catch_warnings(action="ignore"):
            model.fit(x, (y - centre) / scale)
            scores = model.predict(new_x) if is_number else model.predict_proba(new_x)[:, 1]
        errors.append(_error(scores * scale + centre, truth))
    return errors[0], min(errors[1:])


def _error(scores, truth):
    return float(np.sqrt(np.square(scores - truth).mean()))


def fit_sites(tables, folder, **changes):
    """Return the exported model of each table's site under `auto`, as `simulate sites` makes it
    without its baselines, and the notes on the data. `changes` are keys of the plan."""
    file = folder / "sites.csv"
    pd.concat([own.assign(site=f"s{at}") for at, own in enumerate(tables)]).to_csv(
        file, index=False
    )
    spec = f"table:{file}"
    task = "regression" if tables[0].y.dtype.kind == "f" else "classification"
    warn_once.cache_clear()
    with collected_warnings() as notes:
        plan = plan_sites(spec, TablePlan(label="y", group="site"), task, changes).plan
        data = read_sites(spec, plan, task)
        dialects = [site.table.dialect for site in data.sites]
        trial = jobs.Trial(
            lines=Lines(common=plan, methods=["auto"], changes=changes),
            dataset=data.dataset(),
            compute=ComputeOptions(reference=True, sources=Sources(data=spec)),
            out=folder,
            exports=True,
            dialects=dialects,
        )
        tell_of_limits(trial.plan, trial.dataset, len(data.sites[0].train), task)
    jobs._method(trial, "auto", None)
    models = [load_model(folder / f"models/auto/s{at}.safetensors") for at in range(len(tables))]
    return models, [*dict.fromkeys(notes)], data


class Outcome(NamedTuple):
    """The errors on new rows, and the notes of the training."""

    auto: float
    ridge: float
    boosting: float
    notes: list

    @property
    def ratio(self):
        return self.auto / min(self.ridge, self.boosting)

    @property
    def names_a_cause(self):
        return any(words in note for note in self.notes for words in CAUSES)


def outcome_of(troubles, folder):
    """Return how `auto` and the pooled models do on 1,000 new rows of each site."""
    tables = [troubles.table(troubles.rows, site) for site in range(troubles.sites)]
    models, notes, data = fit_sites(tables, folder)
    new = troubles.table(1000 * troubles.sites, 99)
    scores = []
    for model, rows in zip(models, np.array_split(np.arange(len(new)), len(models)), strict=True):
        with any_rows():
            found = model.scores(new.iloc[rows].drop(columns="y"))
        scores.append(
            found if found.ndim == 1 else found[:, model.labels(np.arange(2)).index("ill")]
        )
    truth = new.y.to_numpy() if new.y.dtype.kind == "f" else (new.y == "ill").to_numpy()
    train = pd.concat(tables).iloc[np.concatenate([site.train for site in data.sites])]
    return Outcome(_error(np.concatenate(scores), truth), *pooled_errors(train, new), notes)


if __name__ == "__main__":
    import logging

    logging.getLogger("peer").addHandler(logging.NullHandler())
    outcomes = []
    for number in range(*map(int, sys.argv[1:3])):
        with tempfile.TemporaryDirectory() as scratch:
            outcomes.append(outcome := outcome_of(drawn := Troubles.of(number), Path(scratch)))
        best = "ridge" if outcome.ridge < outcome.boosting else "boosting"
        line = f"{number} {outcome.ratio:.3f} of {best}: {drawn[1:]}"
        print(line, *outcome.notes, sep="\n    ", flush=True)
    mean = np.exp(np.log([own.ratio for own in outcomes]).mean())
    behind = [own for own in outcomes if own.ratio > LIMIT]
    print(f"mean {mean:.3f}; over {LIMIT}: {len(behind)} of {len(outcomes)}, ", end="")
    print(f"of which {sum(own.names_a_cause for own in behind)} have a note that names a cause")
