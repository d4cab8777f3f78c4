"""Keeps the inputs of a study that an earlier release began.

Release f270cb2 took columns in the file's order; both releases trained on identifiers and unscaled
numbers, and tested on class-balanced samples. Further runs in the folder must, too: else a
difference between two methods would be one between their inputs. Up to release 4d309dc, the split
ignored subjects, copies and time.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from peer.base.files.formats import RUN
from peer.base.logs import warn_once
from peer.data.loading.loading import read_data
from peer.data.sources.spec import split_spec
from peer.learning.from_samples import load_data
from peer.storage.run_directory import SUMMARY, read_json, read_plan


def with_earlier_inputs(
    spec: str,
    runs: Iterable[Path],
    study: Path,
    *,
    task: str | None = None,
    model: str | None = None,
) -> str:
    """Return the spec that gives new runs of a `study` the inputs of its finished `runs` of `spec`.

    `task` and `model` are what --task and --model say. Warns where it differs from `spec`. Raises
    UserError for data that cannot be read.
    """
    summaries = {run: read_json(run / SUMMARY) for run in sorted(runs)}
    # Summaries name their options since 5db6c07, and their metric since the release after it.
    earlier = {run: "options" in found for run, found in summaries.items() if "metric" not in found}
    former = [run for run, found in summaries.items() if "data_version" not in found]
    if not former or "version" in split_spec(spec)[2]:
        return spec
    second = next((run for run, is_second in earlier.items() if is_second), None)
    options = _options_of_version_2(spec, second) if second else ["version=1"] if earlier else []
    if not any(option.startswith("version") for option in options) and _differs(
        spec, former[0], task, model
    ):
        options.append("version=3")
    if not (added := "&".join(options)):
        return spec
    warn_once(
        f"{study} has runs of an earlier release; new runs get the same inputs (#{added}). "
        "Another --out reads the data by today's rules"
    )
    return _with(spec, added)


def _with(spec: str, options: str) -> str:
    return f"{spec}{'&' if '#' in spec else '#'}{options}"


def _differs(spec: str, run: Path, task: str | None, model: str | None) -> bool:
    """Tell whether today's split of a run's data is not that of release 4d309dc."""
    plan = read_plan(run)
    if plan.partition.kind == "sites":
        return True
    data = load_data(plan, spec, dealt=True, task=task, model=model)
    return data.train_unit is not None or any(data.in_time)


def warn_of_former_rules(cells: Path) -> None:
    """Warn of finished runs in a study's `cells` whose method has since been corrected."""
    summaries = map(read_json, cells.glob(f"pfedgraph-*/{SUMMARY}"))
    if any(RUN.key not in summary for summary in summaries):
        warn_once(
            f"{cells.parent} has runs of pfedgraph by an earlier release's rule, which is now "
            "pfedgraph-panm. They count as they are; --overwrite runs them by the authors' rule"
        )


def _options_of_version_2(spec: str, run: Path) -> list[str]:
    plan = read_plan(run)
    data = read_data(spec, plan, dealt=True)
    is_drawn = len(data.dataset(quiet=True).test_y) > plan.partition.test_per_peer
    options = ["version=2"] if is_drawn else []
    return options + data.options_of_version_2()
