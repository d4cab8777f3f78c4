"""The differences that a release has made on purpose. Only these do not count as breaks.

Each needs its sentence in CHANGELOG.md. Keep its conditions so narrow that it excuses nothing else.
"""

import re
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from tests.releases.drawn.comparing import MISSING, SCORE, differences_between

ROOT = Path(__file__).parents[3]


@dataclass(frozen=True)
class Correction:
    """A difference of one `kind`, at the places that the pattern `place` matches as a whole."""

    after: str
    """The last release that lacks the correction."""
    changelog: str
    """The words of CHANGELOG.md that announce it."""
    kind: str
    place: str
    concerns: Callable
    """Tells by a program's choices whether it can see the correction."""
    warning: str = ""
    """Words that the program must be told."""

    def excuses(self, difference, choices, new_output):
        """Tell whether a difference is this correction."""
        is_here = difference.kind == self.kind and re.fullmatch(self.place, difference.place)
        return bool(is_here) and self.concerns(choices) and self.warning in new_output


CORRECTIONS = (
    Correction(
        after="44079994",
        changelog="Where it cannot, `result.groups` is empty and warns.",
        kind=MISSING,
        place=r"(groups|out\['groups\.json'\]\['groups'\])\[\*\]",
        # For a step that adds noise to its inputs, 0.6.0 did look, and found the groups.
        concerns=lambda choices: choices.augmentation != "noise",
        warning="up to release 0.6.0 it was [[*result.models]]",
    ),
    Correction(
        after="44079994",
        changelog="A step whose plan leaves its passes open warns that 0.6.0 made two.",
        kind=SCORE,
        place=r".*",
        concerns=lambda choices: (
            choices.code in ("step", "lightning")
            and not {"training.epochs", "training.steps"} & choices.keys.keys()
        ),
        warning="up to release 0.6.0 it got two",
    ),
)


def corrections_since(commit):
    """Return the corrections that a commit lacks. Those that it has excuse nothing any more."""
    return [fix for fix in CORRECTIONS if _is_ancestor(commit, fix.after)]


def breaks_in(outputs, choices, corrections):
    """Return the differences between a program's two outputs that no correction excuses."""
    return [
        difference
        for difference in differences_between(*outputs)
        if not any(fix.excuses(difference, choices, outputs.new) for fix in corrections)
    ]


def _is_ancestor(commit, later_commit):
    question = ["git", "merge-base", "--is-ancestor", commit, later_commit]
    return subprocess.run(question, cwd=ROOT, check=False).returncode == 0
