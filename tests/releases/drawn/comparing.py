"""The differences between two runs of a program that would hurt its author."""

import math
import re
from typing import NamedTuple

from tests.releases.drawn.observe import observations_in

EXCEPTION = "a new exception"
TYPE = "another type"
NONE = "a None"
MISSING = "a missing part"
VALUE = "another value"
FILES = "other files"
SCORE = "a clearly worse score"

SCORE_MARGIN = 0.06
"""The loss that luck may explain, when a release draws other batches or other partners."""
OPTIONAL = re.compile(r"\['(parts|learned_with|neighbours|bag)'\]\[|\['(warnings|rows_needed)'\]")
"""The places that a verdict or a round fills or leaves empty by its result, in every release."""


class Difference(NamedTuple):
    """What a program has seen at one place, such as `scores[*]['accuracy']`, under two releases."""

    kind: str
    place: str
    old: object
    new: object

    @property
    def observation(self):
        """The name under which the program has printed it."""
        return re.split(r"[\[.]", self.place)[0]

    def __str__(self):
        return f"{self.kind} in {self.place}: {self.old} became {self.new}"


def failure_in(output):
    """Return the exception that has ended a program, or None."""
    return observations_in(output).get("program", {}).get("seen")


def differences_between(old_output, new_output):
    """Return what the new run does worse than the old one. What it gains is no difference."""
    if failure := failure_in(new_output):
        return [Difference(EXCEPTION, "program", "no exception", failure)]
    new_observations = observations_in(new_output)
    differences = []
    for name, old in observations_in(old_output).items():
        if old["kind"] != "exception":
            differences += _compare(name, old, new_observations.get(name))
    return differences


def _compare(name, old, new):
    if new is None:
        return [Difference(MISSING, name, "an observation", "nothing")]
    if new["kind"] == "exception":
        return [Difference(EXCEPTION, name, "no exception", new["seen"])]
    return RULES[old["kind"]](name, old["seen"], new["seen"])


def _compare_types(name, old_types, new_types):
    changed_places = []
    for place, old in old_types.items():
        new = new_types.get(place)
        # What lay within a part that has changed needs no line of its own.
        if any(_lies_within(place, changed) for changed in changed_places):
            continue
        kind = _change_of_types(old, new)
        is_left_empty = kind in (MISSING, NONE) and OPTIONAL.search(place)
        if kind and not is_left_empty:
            changed_places.append(place)
            yield Difference(kind, name + place, " or ".join(old), " or ".join(new or ["nothing"]))


def _lies_within(place, outer):
    return place.startswith((f"{outer}[", f"{outer}."))


def _change_of_types(old, new):
    if new is None:
        return MISSING
    if old == ["None"]:
        return None
    further = set(new) - set(old)
    if "float" in old:
        further.discard("int")  # it serves wherever a float does
    has_only_none = new == ["None"]
    if "None" in further or has_only_none:
        return NONE
    return TYPE if further else None


def _compare_scores(name, old, new):
    if old is None or math.isnan(old):
        return
    if new is None:
        yield Difference(NONE, name, round(old, 3), None)
    elif math.isnan(new) or new < old - SCORE_MARGIN:
        yield Difference(SCORE, name, round(old, 3), round(new, 3))


def _compare_lists(name, old, new):
    if new != old:
        yield Difference(VALUE, name, old, new)


def _compare_files(name, old, new):
    if new != old:
        yield Difference(FILES, name, old, new)


RULES = {
    "types": _compare_types,
    "score": _compare_scores,
    "list": _compare_lists,
    "files": _compare_files,
}
"""The rule for each kind of observation."""
