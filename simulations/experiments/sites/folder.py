"""The directory of an experiment on sites: its files, and which of its runs are reused."""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from pathlib import Path

from peer.errors import UserError
from peer.storage.run_directory import COMMON, MODELS, PLAN
from peer.wording import flag
from simulations.reports.html import PLOTS, SITES_PAGE
from simulations.running.reuse import INPUTS, StudyFolder, check_open
from simulations.running.run import SITES, is_finished
from simulations.running.run_tasks import EVALUATE_EVERY, RunTask
from simulations.running.study import CELLS

REPORT, SCORES, PREDICTIONS = "report.html", "scores.csv", "predictions.csv"
VERDICTS, GROUPS, CURVES = "verdicts.json", "groups.json", "curves.csv"


def check_out(out: Path, *, overwrite: bool) -> None:
    """Raise UserError unless `out` is new, empty, or an experiment to go on or to replace."""
    if out.exists() and not (out / SITES).is_file() and (out.is_file() or any(out.iterdir())):
        raise UserError(
            f"{out} exists and is not of simulate sites", "name another with " + flag("out")
        )
    has_records = any((out / CELLS).glob(f"*/{INPUTS}"))
    if (out / REPORT).exists() and not (overwrite or has_records):
        raise _finished(out)
    if not overwrite:
        check_open(out, out / CELLS)


def _finished(out: Path, which: str = "") -> UserError:
    other = "name another directory with " + flag("out")
    return UserError(
        f"{out} holds a finished experiment{which}",
        other + ", or replace it with " + flag("overwrite", True),
    )


class SitesFolder(StudyFolder):
    """A finished experiment can get further methods and seeds. An unfinished one goes on."""

    def begin(self, runs: Iterable[RunTask]) -> list[Path]:
        """Remove the files of an earlier experiment but for the runs that can be reused, and return
        these. Raises UserError where a finished experiment would lose a run."""
        out = self.out
        is_protected = (out / REPORT).exists() and not self._overwrite
        # Only the test of the last round is read, and every run has that one.
        needs = partial(replace, needs_models=True, needs_record=True, may_differ=[EVALUATE_EVERY])
        wanted = {run.folder: needs(run.wanted) for run in runs}
        others = set((out / CELLS).glob("*/")) - wanted.keys()
        if others and is_protected:
            raise _finished(out, " with other methods, seeds or settings")
        try:
            pending = self.pending(wanted)
        except UserError:
            if is_protected:
                raise
            shutil.rmtree(out / CELLS)  # the user has mended what stopped the experiment
            pending = self.pending(wanted)
        for name in (REPORT, SITES_PAGE, PREDICTIONS, SCORES, CURVES, VERDICTS, GROUPS):
            (out / name).unlink(missing_ok=True)
        for folder in (out / MODELS, out / COMMON, out / PLOTS, *others, *pending):
            shutil.rmtree(folder, ignore_errors=True)
        return [run for run in wanted if run not in pending]

    def record_finished(self) -> None:
        """Record the inputs of the runs that have ended since the last call."""
        for run in [*filter(is_finished, self._unmade)]:
            self.record(run)


def kept_in(out: Path) -> str:
    """Return what the directory of an interrupted experiment holds, and how to go on."""
    if (out / REPORT).exists():
        return f"{out / REPORT} is the report of a finished experiment"
    kept = "no seed was finished"
    if (out / SCORES).exists():
        kept = f"the scores and predictions of the finished seeds stay in {out}"
    return f"{kept}; the same command goes on, and reuses the finished runs"


def written_line(out: Path) -> str:
    """Return a line that names the files of a finished experiment."""
    files = [
        name for name in (PREDICTIONS, SCORES, CURVES, VERDICTS, GROUPS) if (out / name).exists()
    ]
    return f"wrote {out / REPORT}, {', '.join(files)}, {MODELS}/, and {PLAN} for live peers"
