"""Studies that a release before 0.8.0 has begun. They are still reported, but get no further runs.

Those releases read, split and scaled data by other rules, and did not record what a run was made
of. Beside their runs, a difference between two methods could be one between their inputs.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from peer.base.files.formats import RUN
from peer.errors import UserError
from peer.wording import flag

_FIRST_RECORDED_RUN: Final = 4
"""From this version of a run directory on, a run that has no record was only stopped before it."""


def is_closed(summary: Mapping[str, Any], record: Mapping[str, Any]) -> bool:
    """Tell by its summary and its record of inputs whether a finished run closes its study.

    Only `simulate_topology` wrote records before 0.8.0, and those state no format.
    """
    return RUN.version_in(summary) < _FIRST_RECORDED_RUN and "format" not in record


def refusal(study: Path, run: Path) -> UserError:
    """Return the error for a further run in a study that `is_closed`."""
    return UserError(
        f"{study} gets no further runs: its run {run.name} has no record of the inputs, as before "
        "release 0.8.0",
        "name another folder with " + flag("out") + "; simulate report still shows this one",
    )


def without_repetitions(
    settings: Mapping[Path, Mapping[str, str]], digests: Mapping[Path, str]
) -> set[Path]:
    """Return one run directory for each of the `settings`.

    Release 5db6c07 ran the runs of f270cb2 again, since it gave their plans other digests. The
    later run is the one that is named after its plan's digest.
    """
    latest_last = sorted(settings, key=lambda run: digests[run][:12] in run.name)
    return {*{frozenset(settings[run].items()): run for run in latest_last}.values()}
