"""What `simulate_sites` returns, and how it shows itself."""

from __future__ import annotations

import io
import warnings
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from peer.base.files.user_files import user_path, write_output
from peer.base.names import shown
from peer.compute.surroundings import plain_torch
from peer.data.encoding.cells import canonical
from peer.errors import PanmeshWarning, UserError
from peer.export.handing_on import common_network, unused_by_site
from peer.export.model import LearnedModel
from peer.export.python_terms import in_python_terms
from peer.learning.learner import LocalState
from peer.plan import Plan
from peer.storage.run_directory import PLAN
from peer.text.characters import harmless
from peer.text.console import Console
from peer.text.markup import escape
from simulations.experiments.sites.alike import UNTESTED
from simulations.experiments.sites.experiment import Audience
from simulations.experiments.sites.findings import Findings
from simulations.experiments.sites.folder import REPORT
from simulations.experiments.sites.results import as_dicts
from simulations.experiments.sites.terminal import print_findings

_COLUMNS = 140


class _BySite(dict[str, Any]):
    """Names are texts, but a frame's column of sites may hold numbers."""

    def __missing__(self, site: object) -> Any:
        if (name := canonical(str(site))) in self:
            return self[name]
        raise KeyError(f"there is no site {site}; there are {shown(list(self))}")


class Report(str):
    """The HTML of a page that needs no other file."""

    def save(self, path: Path | str) -> None:
        """Write the page to a file. Raises UserError."""
        write_output(user_path(path), str(self))

    def __repr__(self) -> str:
        return "<a page of HTML; save('report.html') writes it>"

    def _repr_html_(self) -> str:
        """The frame keeps the styles of page and notebook apart."""
        style = "width:100%;height:56rem;resize:vertical;border:1px solid #8884"
        return f'<iframe title="Report" style="{style}" srcdoc="{escape(self)}"></iframe>'


@dataclass(frozen=True, repr=False, eq=False)
class SitesResult:
    """What `simulate_sites` has found. It prints a summary, and a notebook shows its report.

    `scores`, `curves` and `predictions` cover all methods and seeds, and `pandas.DataFrame` takes
    them. All else is of the first seed, and of the first method that exchanges anything.

    Attributes:
        models: each site's `LearnedModel`, by name.
        models_by_method: the same for every method.
        scores: a dict of metrics for each method, seed and site.
        curves: a dict for each method, seed, site and round, with figures such as train/loss and
            validation/accuracy.
        recommended: the method to take to devices, if any. No test sample chooses it.
        predictions: a dict for each method, seed and test row; none with `evaluate`.
        verdicts: each site's verdict against training alone, by name.
        verdict: that of the whole federation; None where it has none.
        groups: the names of the sites that learn together, by `auto` if it ran. Where no method has
            looked for groups, those of the sites whose networks are alike. It is one list if no
            groups were found, and empty, with a PanmeshWarning, if no test was possible.
        report: the page as HTML, which `report.save(path)` writes.
        plan: the plan, for real devices.

    Examples:
        >>> import pandas as pd, panmesh
        >>> rows = pd.read_csv("mine.csv").assign(site=lambda frame: frame.index % 2)
        >>> result = panmesh.simulate_sites(rows, "diagnosis", "site", methods="cfl", rounds=1)
        >>> pd.DataFrame(result.scores).query("method == 'cfl'").site.tolist()
        ['0', '1']
        >>> result.report.save("report.html")
    """

    models: dict[str, LearnedModel]
    models_by_method: dict[str, dict[str, LearnedModel]]
    scores: list[dict[str, Any]]
    predictions: list[dict[str, Any]]
    verdicts: dict[str, dict[str, Any]]
    verdict: dict[str, Any] | None
    groups: list[list[str]]
    report: Report
    plan: Plan
    _text: str
    _why_no_groups: str = UNTESTED
    _shared: dict[str, LocalState | None] = field(default_factory=dict)
    curves: list[dict[str, Any]] = field(default_factory=list)
    recommended: str | None = None

    def common_model(self, site: str) -> LearnedModel:
        """Return the model of a site's group, without any site's fine-tuning or class prior.

        Its `network()` is what `peer export --common --network` writes, and what a site without
        data can begin with. A PanmeshWarning says if the site itself does better without it.
        Raises UserError unless the sites have shared the whole of your own module.
        """
        if (shared := self._shared[site]) is None:
            raise UserError(
                "there is no common network: the sites have not shared a whole module of yours",
                "take a site's own model from models; a device can export a table's common one",
            )
        if warning := unused_by_site(self.models[site]):
            warnings.warn(warning, PanmeshWarning, stacklevel=2)
        with plain_torch(), in_python_terms():
            return common_network(self.models[site], shared)

    def __getattribute__(self, name: str) -> Any:
        """Warn only the programs that read `groups`, and keep it a field for all others."""
        value = super().__getattribute__(name)
        if name == "groups" and not value:
            note = f"{self._why_no_groups} So groups is empty."
            warnings.warn(note, PanmeshWarning, stacklevel=2)
        return value

    def __repr__(self) -> str:
        return harmless(self._text)

    def _repr_html_(self) -> str:
        # A notebook that is not trusted drops the frame, and still shows the text.
        text = f"<details><summary>As text</summary><pre>{escape(self._text)}</pre></details>"
        return self.report._repr_html_() + text


def result_of(findings: Findings, audience: Audience) -> SitesResult:
    """Return the findings in a form that no longer needs their directory."""
    plan = findings.plan
    results = findings.results
    trial = results.first
    names = [plan.name_of(index) for index in range(plan.n)]
    figures = findings.figures.get(findings.first, {})
    models: dict[str, dict[str, LearnedModel]] = {
        method: _BySite(zip(names, trial.models(method), strict=True)) for method in results.methods
    }
    text = io.StringIO()
    console = Console(
        file=text, width=_COLUMNS, highlight=False, force_jupyter=False, force_terminal=False
    )
    print_findings(findings, audience.notes, console, audience.reword, is_brief=True)
    console.out(f"\nThe result's report, scores and verdicts have more on {shown(names)}.")
    return SitesResult(
        models=models[findings.first],
        models_by_method=models,
        scores=as_dicts(results.records()),
        predictions=results.predicted(),
        verdicts=_BySite({verdict["site"]: verdict for verdict in figures.get("sites", ())}),
        verdict=figures.get("verdicts", {}).get("federation"),
        groups=findings.named_groups["groups"],
        report=Report((trial.out / REPORT).read_text("utf-8")),
        plan=Plan.load(trial.out / PLAN),
        curves=[*results.learning_records()],
        recommended=findings.best,
        _text=text.getvalue().strip(),
        _why_no_groups=results.why_no_groups,
        _shared=_BySite({name: trial.shared(findings.first, i) for i, name in enumerate(names)}),
    )
