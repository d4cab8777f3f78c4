"""`simulate attacks`: attacks x methods x defences of a plan, against a bar.

The bar: under an attack the honest peers' mean accuracy stays within 2 points of what it is
without, and none ends more than 2 points below its own run of `local`; and when nobody attacks, a
defence costs 1 point at most. Another headline metric takes the place of accuracy; where it has a
unit, a point is one percent of the score compared with.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Unpack

from pydantic import ValidationError
from rich.table import Table

from peer.errors import UserError
from peer.metrics.formatting import percent
from peer.metrics.headline import common_headline
from peer.plan import DefencePlan, Plan
from peer.plan.methods import traits_of
from peer.plan.mistakes import describe
from peer.plan.tables.protection import UNDEFENDED
from simulations.experiments.grid import toml_value
from simulations.populations.attacks import Threat
from simulations.reports.tables import empty_table, make_console, write_csv
from simulations.running.maker import ComputeOptions
from simulations.running.run import changed
from simulations.running.study import (
    Line,
    Study,
    StudyOptions,
    StudySetting,
    Variant,
    check_methods,
    run_studies,
)

NOBODY = "none"
"""The attack of the runs without one, and the defence of plans without one."""
UNDER_ATTACK = 0.02
UNATTACKED = 0.01
"""Mean accuracy that an attack, and a defence against nobody, may cost."""


DEFAULT: Mapping[str, Any] = {"rule": "median"}
"""The defence that a matrix puts beside none, unless told otherwise.

The median needs no held-out samples, and cost PANM and CFL at most 0.1 points when nobody
attacked. See "Attacks" in docs/reference/experiments.md.
"""


def parse_defences(texts: Sequence[str] | None) -> dict[str, DefencePlan]:
    """Return the defences of texts such as gate=true,clip=2 by their text, after none at all.

    Without texts, the default one. Raises UserError.
    """
    tables: dict[str, Mapping[str, Any]] = {"default": DEFAULT}
    if texts is not None:
        tables = {text: _table(text) for text in texts}
    found = {NOBODY: UNDEFENDED}
    for name, table in tables.items():
        try:
            found[name] = DefencePlan.model_validate(table)
        except ValidationError as error:
            known = ", ".join(DefencePlan.model_fields)
            raise UserError(f"--defence {name}: {describe(error)}", f"its keys: {known}") from None
    return found


def _table(text: str) -> dict[str, Any]:
    table: dict[str, Any] = {}
    for part in text.split(","):
        key, equals, value = (own.strip() for own in part.partition("="))
        if not (key and equals and value):
            raise UserError(f"cannot read --defence {text}", "write --defence gate=true,clip=2")
        if key in table:
            raise UserError(f"--defence {text}: {key} has two values")
        table[key] = toml_value(value)
    return table


@dataclass(frozen=True)
class Matrix:
    """Return all variants: methods x threats x defences, by their names in tables.

    A coordinator has no samples, so central methods have no gate. Without `undefended`, a plan
    without a defence runs without attackers only, to show the cost of the defences.
    """

    plan: Plan
    threats: Sequence[Threat]
    methods: Sequence[str]
    defences: Mapping[str, DefencePlan]
    seeds: Sequence[int]
    undefended: bool = True

    def studies(self) -> list[tuple[Threat | None, Study]]:
        """Return the studies whose lines make the matrix, those without attack first."""
        return [
            (threat, self._study(threat, name, defence))
            for threat in (None, *self.threats)
            for name, defence in self.defences.items()
            if self.undefended or threat is None or name != NOBODY
        ]

    def _study(self, threat: Threat | None, name: str, defence: DefencePlan) -> Study:
        methods = [m for m in self.methods if not traits_of(m).is_central or not defence.gate]
        attack = NOBODY if threat is None else threat.label
        return Study(
            base=self.plan.model_copy(update={"defence": defence}),
            settings=[StudySetting({"attack": attack, "defence": name})],
            variants=[Variant(method, method) for method in methods],
            seeds=self.seeds,
        )


def run_matrix(
    matrix: Matrix, out: Path, *, compute: ComputeOptions, **options: Unpack[StudyOptions]
) -> list[Line]:
    """Run unfinished variants (all with `overwrite`), print a table a defence, and write a CSV.

    Raises UserError before anything runs when a method or a threat cannot be used.
    """
    check_methods(matrix.methods)
    compute.warn_of_idle_keys([changed(matrix.plan, {"method": name}) for name in matrix.methods])
    studies = [(study, replace(compute, threat=threat)) for threat, study in matrix.studies()]
    console = make_console()
    lines = run_studies(studies, out, console=console, **options)
    for name in matrix.defences:
        console.print(matrix_table(lines, name))
    console.print(f"{write_csv(lines, out / 'attacks.csv')}")
    return lines


def matrix_table(lines: Sequence[Line], defence: str) -> Table:
    """Return one defence's table: attacks by methods, each with the mean and the worst score.

    In brackets, how many peers are far below their own `local`; a * where the bar is missed. Below
    an attack with a backdoor, its success.
    """
    found = {(own.labels["attack"], own.labels["defence"], own.variant): own for own in lines}
    methods = dict.fromkeys(method for _, name, method in found if name == defence)
    metric = common_headline(line.headline for line in lines).title
    title = f"defence: {defence}   {metric} of honest peers: mean / worst (far below local)"
    table = empty_table(["attack"], methods, title)
    for attack in dict.fromkeys(attack for attack, name, _ in found if name == defence):
        lines_of = [found[attack, defence, method] for method in methods]
        cells = []
        for method, own in zip(methods, lines_of, strict=True):
            reference = found[NOBODY, NOBODY if attack == NOBODY else defence, method]
            cells.append(_cell(own) + ("*" if misses(own, reference) else ""))
        table.add_row(attack, *cells)
        if any(own.backdoor is not None for own in lines_of):
            table.add_row("  its success", *(percent(own.backdoor) for own in lines_of))
    return table


def misses(line: Line, reference: Line) -> bool:
    """Tell whether a line misses the bar, beside the same method's without what it is judged for.

    That is the attack, or for a line without attack the defence.
    """
    if line.score_mean is None or reference.score_mean is None:
        return True
    allowed = UNATTACKED if line.labels["attack"] == NOBODY else UNDER_ATTACK
    sign, margin = line.headline.sign, line.headline.margin(allowed, reference.score_mean)
    if sign * line.score_mean < sign * reference.score_mean - margin:
        return True
    return line.labels["attack"] != NOBODY and bool(line.far_below_local)


def _cell(line: Line) -> str:
    mean, worst = map(line.headline.number, (line.score_mean, line.score_worst))
    return f"{mean} / {worst} ({line.far_below_local})"
