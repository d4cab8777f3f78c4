"""The lines of a comparison on sites, and the plan of each.

A line's plan follows from the common plan and from its name alone. So all lines train alike, and
none depends on which others are named.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

from peer.plan import MatchingPlan, Plan
from peer.plan.keys import OPEN_PLACES
from peer.plan.methods import ALONE, AUTO, traits_of
from peer.plan.module_settings import BASELINE, has_ending, module_rounding
from simulations.running.run import changed

BLENDED_BASELINE: Final = f"blended-{BASELINE}"
BARE: Final = "bare-"
"""Before a method's name, it names the line of that method without the ending."""


@dataclass(frozen=True, kw_only=True)
class Lines:
    """The lines that compare some `methods`, of which the last is `local`.

    Attributes:
        common: what the plans of all lines share. Its method is `auto`.
        changes: the user's dotted keys, which `common` has already, and which no line replaces.
        has_module: whether the model is a user's module, for which all methods get auto's ending.
    """

    common: Plan
    methods: Sequence[str]
    changes: Mapping[str, Any]
    has_module: bool = False

    @property
    def with_models(self) -> list[str]:
        """The lines whose models and verdicts the user gets, in the order of the table."""
        names = [*self.methods]
        if BASELINE in names and self._has_two_forms(BASELINE):
            names.insert(names.index(BASELINE) + 1, BLENDED_BASELINE)
        return names

    @cached_property
    def bare(self) -> dict[str, str]:
        """By the name of a method that gets the ending, the line of its bare network."""
        ended = [name for name in self.methods if has_ending(name) and self._has_two_forms(name)]
        return {name: BARE + name for name in ended}

    def _has_two_forms(self, method: str) -> bool:
        """Tell whether neither the method itself nor the user has decided on its ending."""
        is_open = self.has_module and self.changes.get("final.blend") is None
        can_blend = self.common.blends
        return is_open and can_blend and not changed(self.common, {"method": method}).blends

    def plan_of(self, line: str) -> Plan:
        """Return the plan by which devices would run a line. Raises UserError."""
        methods = {bare: method for method, bare in self.bare.items()}
        methods[BLENDED_BASELINE] = BASELINE
        plan = changed(self.common, {"method": methods.get(line, line)})
        # The ending brings no models from sums, which would hide what the method itself does.
        can_sum = plan.n <= OPEN_PLACES and not plan.privacy.enabled
        defaults: dict[str, Any] = {"final.sums": plan.blends and can_sum}
        if line == BLENDED_BASELINE or line in self.bare:
            defaults["final.blend"] = True
        if plan.tailors_rounds:
            defaults["matching.k"] = MatchingPlan().k
        if traits_of(plan.method).several_models:
            defaults["central.clusters"] = 2
        if self.has_module and plan.traits.is_central:
            defaults |= module_rounding(plan.method, self.changes)
        open_keys = {key: value for key, value in defaults.items() if self.changes.get(key) is None}
        plan = changed(plan, open_keys)
        # The key stays only where it has an effect, so that other plans keep their digests.
        return changed(plan, {"final.groups": plan.finds_groups})

    @property
    def first(self) -> Plan:
        """The plan of the first method, which the experiment writes for devices."""
        return self.plan_of(self.methods[0])

    @property
    def of_alone(self) -> Plan:
        """The plan by whose rules each site trains the model alone that all lines are judged by."""
        return changed(self.plan_of(AUTO), {"final.verdict": True})


def in_order(methods: Sequence[str]) -> list[str]:
    """Return each of some methods once, and `local` last."""
    return [*dict.fromkeys(name for name in methods if name != ALONE), ALONE]
