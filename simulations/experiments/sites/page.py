"""The page of an experiment on sites, and the lines that the terminal shares with it."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence

from peer.base.names import shown
from peer.base.user_code import HELD
from peer.data.dataset.dataset import Dataset
from peer.data.loading.advice import INFLATING
from peer.metrics import group_text
from peer.metrics.headline import headline_of, positive_of
from peer.plan import Plan
from peer.plan.methods import ALONE
from peer.plan.tables.data import Encoding
from peer.storage.run_directory import PLAN
from peer.text.markup import escape
from peer.wording import flag
from simulations.experiments.sites.findings import Findings
from simulations.experiments.sites.jobs import BEST, Trial
from simulations.experiments.sites.planning import REPORT, Planned
from simulations.reports.groups import groups_section
from simulations.reports.html import SITES_PAGE, Page, write_page
from simulations.reports.partners import has_partners, partner_table
from simulations.reports.sizes import scores_by_size, size_caption


def introduction(planned: Planned, trial: Trial) -> list[str]:
    plan, data = trial.plan, trial.dataset
    classes = f"; classes: {shown(data.class_names)}" if data.class_names else ""
    if (positive := positive_of(plan, data.class_names)) is not None:
        classes += f"; positive: {positive}"
        if not plan.table.positive and not _has_bare_inputs(data):
            classes += " (" + flag("positive") + " names another)"
    task = plan.task.kind if planned.task.startswith(HELD) else planned.task
    inputs = f"{len(data.features or ()):,} columns become {data.shape[0]:,} inputs"
    if data.base is not None:
        inputs = f"{data.base.title} makes {data.shape[0]:,} features of the {data.base.reads}"
    elif _has_bare_inputs(data):
        inputs = f"an input has the shape {data.shape}"
    return [
        f"task: {task} (" + planned.reason + ")" + classes + f"; metric: {headline_of(plan).title}",
        f"{plan.n} sites, {len(data.train_y):,} training rows, {len(data.test_y):,} test rows; "
        f"{inputs}",
        *_what_leaves(planned.plan),
    ]


def _has_bare_inputs(data: Dataset) -> bool:
    """Tell whether the inputs came as tensors, and neither of columns nor of a pretrained model."""
    return not data.features and data.base is None


def _title(plan: Plan, data: Dataset) -> str:
    if data.base is not None and data.base.reads == "images":
        return f"{plan.n} sites predict the classes of images"
    if data.labels:
        return f"{plan.n} sites predict column {shown(data.labels)}"
    return f"{plan.n} sites train a network"


def _what_leaves(plan: Plan) -> list[str]:
    if not plan.by_sums:
        return []
    lines = ["only masked sums leave a site"]
    if plan.finds_groups:
        lines[0] += "; members also learn who is in which group, and each group's totals"
    lines.append(
        "on devices, each site's scores and verdict would stay there; only a simulation shows them"
    )
    if plan.epsilon:
        unit = "subject" if plan.table.subject else "row"
        lines.append(
            f"the sums have noise for epsilon = {plan.epsilon:g} and delta = "
            f"{plan.privacy.delta:g}, for one {unit}; the exported models have none"
        )
    if plan.epsilon and plan.encoding == Encoding():
        lines.append(
            "ranges and the names of categories and classes are taken from these tables, and are "
            f"treated as public; {PLAN} lists them"
        )
    return lines


def doubts(notes: Sequence[str]) -> list[str]:
    """Return the notes on the data that must stand beside the verdict, since it may be false."""
    found = [note for note in notes if INFLATING.search(note)]
    return [f"The scores and the verdict may be too good. {note}" for note in found[:3]]


def write_report(
    planned: Planned, findings: Findings, notes: Sequence[str], reword: Callable[[str], str]
) -> None:
    """Write the page. `reword` puts a sentence that names flags into the terms of its reader."""
    results = findings.results
    groups = findings.groups
    verdicts = findings.tables.get(findings.plan.method)
    trial = results.first
    out, plan, data = trial.out, trial.plan, trial.dataset
    # The curves of the rounds are left to `simulate report`: they are of the bare networks.
    models = {"alone": BEST, "federated": plan.method, "pooled": trial.pooled}
    models = models if verdicts else {"alone": ALONE, "federated": plan.method}
    models = {name: method for name, method in models.items() if method in results.metrics}
    scores = {name: results.scores(method) for name, method in models.items()}
    seeds = f" with seed {plan.seed}; the tables below have means over all seeds"
    above = f'"Federated" is the method {plan.method}{seeds * (len(results.chosen) > 1)}.'
    facts = {
        "sites": plan.n, "training rows": len(data.train_y), "test rows": len(data.test_y),
        "inputs": math.prod(data.shape), "rounds": plan.rounds, "seeds": len(results.chosen),
    }  # fmt: skip
    doubted = doubts(notes)
    formed = findings.bag_groups
    answer = group_text.headline(planned.plan, groups) if groups else findings.networks_answer
    section = f"<p>{escape(answer)}</p>"
    if formed or groups:
        section = groups_section(planned.plan, formed or groups)
    page = Page(
        title=_title(plan, data),
        opening=findings.opening,
        lead=reword(introduction(planned, trial)[0]),
        notes=[*doubted, *(f"{line[0].upper()}{line[1:]}." for line in _what_leaves(planned.plan))],
        facts=[(name, f"{value:,}") for name, value in facts.items()],
        sheet=results.by_method(),
        by_site=results.by_site(dict.fromkeys([*models.values(), *results.metrics])),
        partners=[
            partner_table(trial.folder(name), name, groups)
            for name in results.methods
            if has_partners(trial.plan_of(name))
        ],
        verdicts=verdicts,
        advice=[above, *map(reword, findings.advice)],
        groups=section,
        has_bag_groups=formed is not None,
        groups_answer=formed.answer if formed else answer,
        by_size=scores_by_size(plan, results.headline, results.sizes[0], scores),
        by_size_caption=size_caption(results.headline, results.sizes[0], scores),
        data_notes=[note for note in notes if not any(note in doubt for doubt in doubted)],
        methods=results.explanations(),
        pictures=[],
        files=[(PLAN, (out / PLAN).read_text("utf-8"))],
    )
    write_page(page, out / SITES_PAGE)
    write_page(page, out / REPORT)
