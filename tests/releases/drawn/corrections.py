"""The differences from the last release that are intended. Only these do not count as breaks.

Each needs its sentence in CHANGELOG.md. Keep its conditions so narrow that it excuses nothing else.
"""

import re
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from tests.releases.drawn.comparing import FILES, MISSING, differences_between

ROOT = Path(__file__).parents[3]


@dataclass(frozen=True)
class Correction:
    """A difference of one `kind`, at the places that the pattern `place` matches as a whole."""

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
        changelog='Read a verdict\'s `augmented` in place of `measured_by = "task"`.',
        kind=MISSING,
        place=r".*verdict.*\['(measured_by|unmeasured)'\]",
        concerns=lambda choices: choices.augmentation == "noise",
    ),
    Correction(
        changelog="Read a row's note `alone` by `get`",
        kind=MISSING,
        place=r".*\['notes'\]\['alone'\]",
        concerns=lambda choices: choices.method == "auto",
    ),
    Correction(
        changelog="Give `--with-state` or `with_state=True` if you need `context.state`",
        kind=FILES,
        place="exported tensors",
        concerns=lambda choices: choices.app_state == "arrays",
        warning="lacks the arrays in the app's context.state",
    ),
)


def last_release():
    """Return the commit of the last release."""
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    return re.search(r"^## \S+, commit (\w+)$", changelog, re.MULTILINE)[1]


def breaks_in(outputs, choices, corrections):
    """Return the differences between a program's two outputs that no correction excuses."""
    return [
        difference
        for difference in differences_between(*outputs)
        if _is_shown(difference.place)
        and not any(fix.excuses(difference, choices, outputs.new) for fix in corrections)
    ]


def _is_shown(place):
    """Tell whether a program may rely on a place. A file's key has to be in the manual."""
    key_of_file = re.fullmatch(r"out\['[^']+'\]\['(\w+)'\]", place)
    return key_of_file is None or key_of_file[1] in _words_of_manual()


@cache
def _words_of_manual():
    command = ["git", "grep", "-h", "", last_release(), "--", "docs/*.md"]
    manual = subprocess.run(command, cwd=ROOT, capture_output=True, encoding="utf-8", check=True)
    return {*re.findall(r"\w+", manual.stdout)}
