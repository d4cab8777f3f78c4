"""A directory of many runs: a comparison, a sweep, or a paper's table.

Settings are read from the runs: the keys of plans or scenarios in which runs of one method differ.
A key that only one method varies goes into its name; the other keys make settings, and a method
that does not use a key is in every setting.
"""

from __future__ import annotations

import math
import os
import re
import tomllib
from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np

from peer.base.files.user_files import parse_toml, text_of
from peer.errors import UserError
from peer.matching.registry import method_names
from peer.metrics.headline import Headline, common_headline, headline_of
from peer.metrics.rows import MetricRow, TopologyRow
from peer.migrate import studies
from peer.plan import Plan
from peer.plan.methods import ALONE, METHODS, central_methods
from peer.storage.run_directory import PLAN, SUMMARY, read_json
from peer.storage.runs.rows import read_metrics, read_topology
from simulations.reports.curves import Curve, over_time
from simulations.running.flower_baseline import BY_FLOWER
from simulations.running.study import CELLS, Line, line_of
from simulations.scenarios.spec.churn import Churn
from simulations.scenarios.spec.scenario import SCENARIO, Scenario

NO_LABELS = frozenset({"name", "claim", "seed", "method"})
"""Keys that are no setting."""
UNSET = "unset"
ANY = "any"
"""The value of a key for which a method does not ask."""


@dataclass(frozen=True)
class Run:
    """A finished run: its directory, its plan, and all keys of it and of its scenario."""

    folder: Path
    plan: Plan
    keys: Mapping[str, str]

    @property
    def name(self) -> str:
        """Its method; or the name of its line, where an experiment has two forms of a method."""
        return _name_of(self.folder, self.plan)

    @property
    def headline(self) -> Headline:
        """The metric that its plan names."""
        return headline_of(self.plan)

    @property
    def everybody(self) -> bool:
        """Whether every peer could hear of every other all the time, as far as the files say."""
        return self.scenario is None or self.scenario.is_unhindered

    @cached_property
    def scenario(self) -> Scenario | None:
        """Its scenario, if it has one. The file of its graph, which may be gone, is not read."""
        if not (self.folder / SCENARIO).is_file():
            return None
        table = _scenario_table(self.folder)
        return Scenario.model_validate(table | {"plan": self.plan})

    @cached_property
    def rows(self) -> list[MetricRow]:
        """The rows of metrics of those that do not attack."""
        return [row for row in read_metrics(self.folder) if not row.attacker]

    @cached_property
    def timed(self) -> tuple[Curve, Curve]:
        """Mean score over time, and over payload, by what each peer had at every moment."""
        times, scores, payload = over_time(self.plan.n, self.rows, headline=self.headline)
        mean = np.nanmean(scores, axis=1)
        return Curve(times, mean), Curve(payload, mean)

    @cached_property
    def topology(self) -> list[TopologyRow]:
        """Who averaged with whom."""
        return read_topology(self.folder)


@dataclass(frozen=True)
class Group:
    """Runs that differ in their seed alone, by seed; `name` is the method and what it varies."""

    labels: Mapping[str, str]
    name: str
    runs: Sequence[Run]
    alone: Sequence[Run]

    @cached_property
    def line(self) -> Line:
        """What the runs come to."""
        folders, alone = ([run.folder for run in runs] for runs in (self.runs, self.alone))
        return line_of(self.labels, self.name, folders, alone)


@dataclass(frozen=True)
class Collection:
    """All finished runs of a directory, and how many are not finished."""

    path: Path
    groups: Sequence[Group]
    unfinished: int

    @property
    def name(self) -> str:
        """The name of the directory."""
        return self.path.resolve().name

    @property
    def runs(self) -> list[Run]:
        """All finished runs."""
        return [run for group in self.groups for run in group.runs]

    @property
    def headline(self) -> Headline:
        """The metric of the runs, see `common_headline`."""
        return common_headline(run.headline for run in self.runs)

    def settings(self) -> dict[str, list[Group]]:
        """Return the groups of each setting, by its name; those of `ANY` value are of all.

        A single method has its settings side by side, as one.
        """
        if len({group.name for group in self.groups}) == 1:
            return {"": [*self.groups]}
        full = [group.labels for group in self.groups if ANY not in group.labels.values()]
        labels = full or [group.labels for group in self.groups]
        return {
            setting_name(setting): [group for group in self.groups if _fits(group.labels, setting)]
            for setting in labels
        }


def setting_name(labels: Mapping[str, str]) -> str:
    """Return labels as a text: l 10, k 5. Tables of keys are left out where names are unlike."""
    return ", ".join(f"{short_key(key, labels)} {value}" for key, value in labels.items())


def short_key(key: str, keys: Iterable[str]) -> str:
    """Return the last part of a dotted key, all of it when another of `keys` ends alike."""
    last = key.rpartition(".")[2]
    return last if sum(own.rpartition(".")[2] == last for own in keys) == 1 else key


def is_collection(path: Path) -> bool:
    """Tell whether a directory holds the runs of a comparison or a sweep."""
    return (path / CELLS).is_dir()


def read_collection(path: Path) -> Collection:
    """Read what the directory of a comparison or a sweep holds.

    Raises UserError when no run in it is finished.
    """
    folders = sorted(file.parent for file in (path / CELLS).glob(f"*/{PLAN}"))
    finished = [_read(folder) for folder in folders if (folder / SUMMARY).is_file()]
    runs = _with_short_paths(_once_each(finished))
    if not runs:
        raise UserError(f"no run in {path} is finished", "repeat its command to resume it")
    varied = _varied(runs)
    methods = {run.name for run in runs}
    named = {key for key, varying in varied.items() if len(varying) == 1 < len(methods)}
    groups: dict[tuple[tuple[str, ...], str], list[Run]] = {}
    for run in sorted(runs, key=lambda run: run.plan.seed):
        labels, name = _told(run, varied, named)
        groups.setdefault((tuple(labels.values()), name), []).append(run)
    alone = {_identity(run): run for run in runs if run.plan.traits.is_alone}
    made = []
    for own in groups.values():
        beside = [found for run in own if (found := alone.get(_identity(run)))]
        made.append(Group(*_told(own[0], varied, named), own, beside * (len(beside) == len(own))))
    return Collection(path, sorted(made, key=_order), len(folders) - len(finished))


def _once_each(runs: Sequence[Run]) -> list[Run]:
    """Return the runs without repetitions."""
    settings = {run.folder: run.keys for run in runs}
    kept = studies.without_repetitions(settings, {run.folder: run.plan.digest for run in runs})
    return [run for run in runs if run.folder in kept]


def _with_short_paths(runs: Sequence[Run]) -> list[Run]:
    """Return the runs with their graphs' files named from the folder that all of them are in."""
    key = "topology.file"
    folders = [Path(run.keys[key]).absolute().parent for run in runs if key in run.keys]
    common = os.path.commonpath(folders) if folders else ""
    return [
        replace(run, keys={**run.keys, key: os.path.relpath(run.keys[key], common)})
        if key in run.keys
        else run
        for run in runs
    ]


def _scenario_table(folder: Path) -> dict[str, Any]:
    """Return what the scenario file of a run says. Raises UserError."""
    file = folder / SCENARIO
    try:
        return parse_toml(text_of(file, "the scenario"))
    except ValueError as error:
        raise UserError(f"{file} is not valid TOML: {error}", "run the scenario again") from None


def _name_of(folder: Path, plan: Plan) -> str:
    name = folder.name.partition(f"-{plan.digest[:12]}")[0]
    return name if name.endswith(f"-{plan.method}") else plan.method


def _read(folder: Path) -> Run:
    plan = Plan.load(folder / PLAN)
    # Whether a file spells out the defaults of the gate and of the epochs is no setting.
    explicit = plan.model_copy(update={"defence": plan.defence_in_use})
    keys = _flat(tomllib.loads(explicit.to_toml()))
    keys["training.epochs"] = str(plan.training.epochs)
    if (folder / SCENARIO).is_file():
        table = _scenario_table(folder)
        table["churn"] = Churn().model_dump(exclude_none=True) | table.get("churn", {})
        table["compute"] = read_json(folder / SUMMARY).get("compute", "")
        return Run(folder, plan, keys | _flat({k: v for k, v in table.items() if k != "plan"}))
    # What the laboratory was told beside the plan is in the directory's name, and in the summary.
    name_and_digest = rf"^{re.escape(_name_of(folder, plan))}-[0-9a-f]{{12}}-?"
    compute = re.sub(name_and_digest, "", folder.name)
    attack = read_json(folder / SUMMARY).get("attack")
    if attack is not None:
        compute = compute.removesuffix(attack).removesuffix("-")
    return Run(folder, plan, keys | {"attack": attack or "none", "compute": compute})


def _flat(table: Mapping[str, Any], prefix: str = "") -> dict[str, str]:
    """Return {dotted key: value as text}; members of lists of tables are counted from 1."""
    found: dict[str, str] = {}
    for key, value in table.items():
        if isinstance(value, dict):
            found |= _flat(value, f"{prefix}{key}.")
        elif isinstance(value, list) and value and isinstance(value[0], dict):
            members = {str(number): own for number, own in enumerate(value, start=1)}
            found |= _flat(members, f"{prefix}{key}.")
        else:
            text = str(value)
            found[prefix + key] = text.lower() if isinstance(value, bool) else text
    return found


def _asked(run: Run, key: str) -> bool:
    traits = METHODS[ALONE] if run.plan.method == BY_FLOWER else run.plan.traits
    return not traits.is_alone if key == "attack" else traits.reads(key)


def _varied(runs: Sequence[Run]) -> dict[str, set[str]]:
    """Return the methods that vary each key, for the keys that any of them does."""
    values: dict[str, dict[str, set[str]]] = {}
    keys = {key for run in runs for key in run.keys} - NO_LABELS
    for run in runs:
        for key in keys:
            if _asked(run, key):
                by_method = values.setdefault(key, {})
                by_method.setdefault(run.name, set()).add(run.keys.get(key, ""))
    return {
        key: varying
        for key, by_method in sorted(values.items())
        if (varying := {method for method, seen in by_method.items() if len(seen) > 1})
    }


def _told(run: Run, varied: Mapping[str, set[str]], named: Set[str]) -> tuple[dict[str, str], str]:
    """Return the labels of a run's setting and its name; keys of `named` are told in the name."""
    labels = {
        key: run.keys.get(key, UNSET) if _asked(run, key) else ANY
        for key in varied
        if key not in named
    }
    told_in_name = [key for key in varied if key in named and run.name in varied[key]]
    settings = [f"{key.rpartition('.')[2]} {run.keys.get(key, UNSET)}" for key in told_in_name]
    return labels, ", ".join([run.name, *settings])


def _identity(run: Run) -> frozenset[tuple[str, str]]:
    """Return what a run has in common with the run of `local` that it is compared with."""
    apart = NO_LABELS - {"seed"} | {"attack"}
    return frozenset(
        (key, value)
        for key, value in run.keys.items()
        if key not in apart and METHODS[ALONE].reads(key)
    )


def _order(group: Group) -> tuple[list[tuple[float, str]], int, str]:
    """Return what groups are sorted by: numbers as numbers, methods as they are listed."""
    method = group.runs[0].plan.method
    known = [*method_names(), *central_methods()]
    place = known.index(method) if method in known else len(known)
    return [_number(text) for text in group.labels.values()], place, group.name


def _number(text: str) -> tuple[float, str]:
    try:
        return float(text), ""
    except ValueError:
        return math.inf, text


def _fits(labels: Mapping[str, str], setting: Mapping[str, str]) -> bool:
    return all(labels[key] in (value, ANY) for key, value in setting.items())
