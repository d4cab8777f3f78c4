"""Prints what an experiment on sites has found."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from rich.console import Console
from rich.table import Table
from rich.text import Text

from peer.metrics import group_text, verdict_text
from peer.metrics.learning import VALIDATION
from peer.views.status_text import verdict_parts
from simulations.experiments.sites.findings import Findings
from simulations.experiments.sites.page import doubts
from simulations.reports.latex import Sheet

_PRINTED_SITES = 40
_PRINTED_MEMBERS = 6


def print_findings(
    findings: Findings,
    notes: Sequence[str],
    console: Console,
    reword: Callable[[str], str] = str,
    *,
    is_brief: bool = False,
) -> None:
    """Print the result, the verdicts, the scores of all methods, the groups and the advice.

    If it `is_brief`, the report alone has each site's verdict, and explains the chosen methods.
    """
    results = findings.results
    console.out("", findings.opening.replace("\N{NO-BREAK SPACE}", " "), sep="\n")
    if findings.first in findings.tables:
        _print_verdicts(findings, console, is_brief=is_brief)
    elif results.has_scores and findings.plan.n <= _PRINTED_SITES:
        _print(results.by_site(results.methods), console)
    if results.has_scores:
        _print(results.by_method(marks_best=console.is_terminal), console)
    for name, text in results.explanations():
        is_named = results.has_scores or name in findings.tables
        lines = results.first.lines
        is_chosen = name in findings.tables and name in lines.methods and name not in lines.named
        if is_named and not (is_brief and is_chosen):
            console.print(Text(f"{name} {text}.", "dim"))
    if findings.groups is not None:
        of_groups = group_text.lines(findings.plan, findings.groups, _PRINTED_MEMBERS)
        console.out("", *of_groups, sep="\n")
    if findings.bag_groups is not None:
        console.out("", *findings.bag_groups.lines(findings.plan, _PRINTED_SITES), sep="\n")
    if findings.networks_answer:
        console.out("", findings.networks_answer, sep="\n")
    has_validation = any(
        name.startswith(VALIDATION) for line in findings.curves for name in line.curves
    )
    on_rounds = findings.on_rounds if has_validation or not is_brief else ()
    if advice := [*on_rounds, *findings.advice]:
        console.out("", *map(reword, advice), sep="\n")
    for doubt in doubts(notes):
        console.out(f"\n{doubt}")


def _print_verdicts(findings: Findings, console: Console, *, is_brief: bool) -> None:
    plan = findings.plan
    results = findings.results
    table = findings.tables[findings.first]
    title = f"{findings.first} against each site alone, seed {plan.seed}"
    console.out(*([] if is_brief else ["", title]), *table.overall, sep="\n")
    if plan.n <= _PRINTED_SITES and not is_brief:
        titles = {"peer": "site", "score": results.headline.title}
        name = results.first.pooled
        pooled = dict(enumerate(results.scores(name))) if name else None
        console.print("", *verdict_parts(plan, table.verdicts, titles, {}, pooled), sep="\n")
        return
    if not findings.lacks_measure:
        for line in verdict_text.reason_lines(table.verdicts):
            console.out(f"A site's verdict {line}.")
    if table.warnings:
        console.out(*table.warnings, sep="\n")


def _print(sheet: Sheet, console: Console) -> None:
    table = Table(box=None, pad_edge=False)
    for place, heading in enumerate(sheet.headings):
        left = place < len(sheet.labels)
        table.add_column(Text(heading), justify="left" if left else "right", overflow="fold")
    table.columns[0].no_wrap = sheet.headings[0] == "method"  # a site's name may be very long
    for texts, figures in sheet.lines():
        table.add_row(*map(Text, texts), *(Text(own, "bold" * best) for own, best in figures))
    console.print("", table, Text(sheet.caption, "dim"))
