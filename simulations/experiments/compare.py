"""`simulate compare`: methods x seeds x settings of a plan, in one table."""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rich.console import Console

from peer.errors import UserError
from peer.plan import Plan
from peer.runtime.plan_check import knows_clusters
from peer.storage.run_directory import SUMMARY, read_json
from simulations.reports.figures.studies import study_figure
from simulations.reports.figures.style import save
from simulations.reports.tables import study_table, write_csv
from simulations.running.divergence import tell_divergence
from simulations.running.run import ComputeOptions
from simulations.running.study import (
    Line,
    Study,
    StudySetting,
    Variant,
    check_count,
    check_methods,
    note_of,
    run_study,
)
from simulations.running.study import parse_variation as parse

if TYPE_CHECKING:
    from simulations.running.ray_cluster import RayOptions

USUAL = ("local", "random", "oracle", "pens", "panm-loss", "panm-grad")
"""Methods that are compared unless others are named."""
WIDTH = 120
"""Columns of a table that is not written to a terminal."""


def make_console() -> Console:
    """Return a console that is wide enough for a table wherever it goes."""
    console = Console(highlight=False)
    return console if console.is_terminal else Console(highlight=False, width=WIDTH)


def usual_methods(plan: Plan, data: str | None = None) -> list[str]:
    """Return the default methods; with `oracle` where the data's true clusters are known."""
    return [name for name in USUAL if name != "oracle" or knows_clusters(plan, data=data)]


def compare(
    plan: Plan,
    methods: Sequence[str],
    seeds: Sequence[int],
    variations: Sequence[str],
    out: Path,
    *,
    compute: ComputeOptions,
    baseline: bool = True,
    evaluate_every: int | None = None,
    overwrite: bool = False,
    ray: RayOptions | None = None,
    finished: Callable[[Path], None] | None = None,
) -> list[Line]:
    """Run unfinished runs (all with `overwrite`), print the table, and write CSV and picture.

    `variations` are texts KEY=V1,V2; every combination of their values is a setting. `baseline`
    compares every peer with its result alone. `finished` is told the directory of each finished
    run. Raises UserError before anything runs when one of
    them, or a method, cannot be used.
    """
    check_methods(methods)
    study = Study(
        base=plan,
        settings=_settings(variations, compute),
        variants=[Variant(name, name) for name in dict.fromkeys(methods)],
        seeds=list(dict.fromkeys(seeds)),
        baseline=baseline,
    )
    console = make_console()
    lines = run_study(
        study, out, compute=compute, evaluate_every=evaluate_every, overwrite=overwrite,
        console=console, ray=ray, finished=finished,
    )  # fmt: skip
    console.print(study_table(lines))
    table = write_csv(lines, out / "comparison.csv")
    pictures = save(study_figure(lines, plan.name, note_of(study)), out / "comparison")
    console.print(f"{table}  {pictures[0]}")
    tell_divergence([read_json(run / SUMMARY) for line in lines for run in line.runs])
    return lines


_SEED = re.compile("[0-9]{1,18}")


def parse_seeds(text: str) -> list[int]:
    """Return the numbers of 0,1,2 or of 0-2, or of both mixed. Raises UserError."""
    spans: list[range] = []
    for part in filter(None, map(str.strip, text.split(","))):
        first, dash, last = part.partition("-")
        ends = [first.strip(), (last if dash else first).strip()]
        if not all(map(_SEED.fullmatch, ends)) or int(ends[1]) < int(ends[0]):
            raise UserError(f"{text!r} are no seeds", "write, say, --seeds 0,1,2 or --seeds 0-9")
        spans.append(range(int(ends[0]), int(ends[1]) + 1))
    if not spans:
        raise UserError("there are no seeds", "write, say, --seeds 0,1,2 or --seeds 0-9")
    check_count(sum(map(len, spans)))  # before there is a number for each
    return list(itertools.chain(*spans))


def _settings(variations: Sequence[str], compute: ComputeOptions) -> list[StudySetting]:
    """Return every combination of the values of all keys; keys with one value are no labels.

    An attack is a label, so that no table hides one.
    """
    attack = {"attack": compute.threat.label} if compute.threat else {}
    values = [parse(text) for text in variations]
    keys = [choices[0][0] for choices in values]
    if len(set(keys)) < len(keys):
        raise UserError("a key is set twice", "write its values as --set KEY=V1,V2")
    check_count(math.prod(map(len, values)))  # before there is one object for each
    return [
        StudySetting(
            labels=attack
            | {
                key: text
                for (key, text, _), choices in zip(chosen, values, strict=True)
                if len(choices) > 1
            },
            changes={key: value for key, _, value in chosen},
        )
        for chosen in itertools.product(*values)
    ]


def parse_single(text: str) -> tuple[str, Any]:
    """Return the key and the value of KEY=VALUE. Raises UserError when there are several values."""
    values = parse(text)
    if len(values) > 1:
        raise UserError(f"{values[0][0]} has several values here", "give one: --set KEY=VALUE")
    return values[0][0], values[0][2]
