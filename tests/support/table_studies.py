"""Repeats the manual's further measurements on tables: python -m tests.support.table_studies STUDY

`options` runs the independent tables of `untuned.py` with one option changed at a time.
`small` runs two small tables with five splits each.
`intervals` counts the test rows of the independent regressions that lie within their 90 % interval.
"""

import argparse
import warnings
from statistics import geometric_mean

import numpy as np
import pandas as pd

import panmesh
from tests.support.untuned import errors_of, measure, tables

OPTIONS = {
    "defaults": {},
    "networks do not learn": {"rounds": 2, "plan": {"training.lr": 1e-9}},
    "no sums": {"plan": {"final.sums": False}},
    "share sums": {"share": "sums"},
    "epsilon 4": {"epsilon": 4},
    "epsilon 1": {"epsilon": 1},
}
SMALL_TABLES = [
    ("modeldata", "concrete", "compressive_strength", "age", "regression", []),
    ("AER", "HousePrices", "price", "stories", "regression", []),
]


def tested_in(result, frame):
    """Return whether each row of the frame was a test row."""
    return np.isin(np.arange(len(frame)), [line["row"] for line in result.predictions])


def ratios_by_option(frame, label, site, task):
    """Yield each option, and its error as ratios to the default run's errors alone and pooled."""
    common = {"label": label, "site": site, "task": task, "methods": "auto"}
    # A plan with noise would draw other test rows, so a column fixes them for all options. That
    # column changes a run a little, so the defaults are run with it, too.
    is_test = tested_in(panmesh.simulate_sites(frame, test=0.3, **common), frame)
    marked = frame.assign(part=np.where(is_test, "test", "train"))
    errors = {}
    for option, arguments in OPTIONS.items():
        result = panmesh.simulate_sites(marked, split_column="part", **common, **arguments)
        assert (tested_in(result, frame) == is_test).all()
        errors[option] = errors_of(result)
        error, baselines = errors[option]["federated"], errors["defaults"]
        yield option, error / baselines["alone"], error / baselines["pooled"]


def compare_options():
    lines = []
    for name, *table in tables():
        for option, alone, pooled in ratios_by_option(*table):
            print(f"{name:16} {option:22} alone {alone:.3f}  pooled {pooled:.3f}", flush=True)
            lines.append({"option": option, "alone": alone, "pooled": pooled})
    print(pd.DataFrame(lines).groupby("option", sort=False).agg([geometric_mean, "max"]).round(3))


def measure_small_tables():
    for name, *table in tables(SMALL_TABLES):
        splits = pd.DataFrame([measure(*table, seed=seed) for seed in range(5)])
        print(name, splits.round(3), sep="\n", flush=True)


def measure_intervals():
    counts = {}
    for name, frame, label, site, task in tables():
        if task != "regression":
            continue
        result = panmesh.simulate_sites(frame, label, site, task=task, methods="auto", test=0.3)
        covered = []
        predictions = pd.DataFrame(result.predictions).query("method == 'auto'")
        for site_name, lines in predictions.groupby("site"):
            rows = frame.iloc[lines["row"]]
            lower, upper = result.models[site_name].interval(rows, level=0.9).T
            covered.extend(rows[label].between(lower, upper))
        counts[name] = {"rows": len(covered), "covered": sum(covered)}
    table = pd.DataFrame.from_dict(counts, orient="index")
    table.loc["all"] = table.sum()
    print(table.assign(share=table["covered"] / table["rows"]).round(3))


def main():
    studies = {
        "options": compare_options,
        "small": measure_small_tables,
        "intervals": measure_intervals,
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("study", choices=studies)
    warnings.simplefilter("ignore", panmesh.PanmeshWarning)
    studies[parser.parse_args().study]()


if __name__ == "__main__":
    main()
