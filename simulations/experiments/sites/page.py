"""The page of an experiment on sites, and the lines that the terminal shares with it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from peer.data.loading.advice import INFLATING
from peer.metrics import group_text
from peer.plan import Plan
from peer.plan.methods import ALONE
from peer.plan.tables.data import Encoding
from peer.storage.run_directory import PLAN
from peer.text.markup import escape
from peer.views.curves import curves_figure
from simulations.experiments.sites.baselines import BEST
from simulations.experiments.sites.findings import Findings
from simulations.experiments.sites.folder import REPORT
from simulations.reports.groups import groups_section
from simulations.reports.html import SITES_PAGE, Page, write_page
from simulations.reports.partners import has_partners, partner_table
from simulations.reports.sizes import scores_by_size, size_caption


def what_leaves(plan: Plan) -> list[str]:
    """Return what leaves a site, where the plan restricts that."""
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
    planned: Plan, findings: Findings, notes: Sequence[str], reword: Callable[[str], str]
) -> None:
    """Write the page of the `planned` experiment. `reword` puts a sentence that names flags into
    the terms of its reader."""
    results = findings.results
    groups = findings.groups
    verdicts = findings.tables.get(findings.first)
    trial = results.first
    out, plan = trial.out, trial.plan
    models = {"alone": BEST, "federated": findings.first, "pooled": trial.pooled}
    models = models if verdicts else {"alone": ALONE, "federated": findings.first}
    models = {name: method for name, method in models.items() if method in results.metrics}
    scores = {name: results.scores(method) for name, method in models.items()}
    seeds = f" with seed {plan.seed}; the tables below have means over all seeds"
    above = f'"Federated" is the method {findings.first}{seeds * (len(results.chosen) > 1)}.'
    facts = results.facts | {"rounds": plan.rounds, "seeds": len(results.chosen)}
    sizes = [size for size in results.sizes[0] if size is not None]
    has_sizes = results.has_scores and len(sizes) >= plan.n
    by_site = dict.fromkeys([*models.values(), *results.shown])
    doubted = doubts(notes)
    formed = findings.bag_groups
    answer = group_text.headline(planned, groups) if groups else findings.networks_answer
    section = f"<p>{escape(answer)}</p>"
    if formed or groups:
        section = groups_section(planned, formed or groups)
    partners = [
        partner_table(trial.folder(name), name, groups)
        for name in results.methods
        if has_partners(trial.plan_of(name))
    ]
    page = Page(
        title=results.title,
        opening=findings.opening,
        lead=reword(results.introduction[0]),
        notes=[*doubted, *(f"{line[0].upper()}{line[1:]}." for line in what_leaves(planned))],
        facts=[(name, f"{value:,}") for name, value in facts.items()],
        sheet=results.by_method(),
        by_site=results.by_site(by_site) if results.has_scores else None,
        partners=partners if results.has_scores else [replace(own, metric="") for own in partners],
        verdicts=verdicts,
        advice=[above, *map(reword, findings.advice)],
        groups=section,
        has_bag_groups=formed is not None,
        groups_answer=formed.answer if formed else answer,
        curves=curves_figure(findings.curves, results.headline, plan.name_of),
        on_rounds=[*map(reword, findings.on_rounds)],
        by_size=scores_by_size(plan, results.headline, sizes, scores) if has_sizes else "",
        by_size_caption=size_caption(results.headline, sizes, scores) if has_sizes else "",
        data_notes=[note for note in notes if not any(note in doubt for doubt in doubted)],
        methods=results.explanations(),
        pictures=[],
        files=[(PLAN, (out / PLAN).read_text("utf-8"))],
    )
    write_page(page, out / SITES_PAGE)
    write_page(page, out / REPORT)
