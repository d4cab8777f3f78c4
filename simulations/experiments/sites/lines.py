"""The lines of a comparison on sites, and the plan of each.

A line's plan follows from the data, the shared keys, its method and its own keys. So none depends
on which others are named.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from peer.plan import MatchingPlan, Plan
from peer.plan.digests import digest_of
from peer.plan.keys import OPEN_PLACES
from peer.plan.methods import ALONE, AUTO, traits_of
from peer.plan.module_settings import BASELINE, has_ending, module_rounding
from simulations.running.run import changed
from simulations.running.study import Variant

BLENDED_BASELINE: Final = f"blended-{BASELINE}"
SHARED_KEYS: Final = {
    "seed": "seeds",
    "n": "data",
    "data": "data",
    "model": "model",
    "share": "share",
    "epsilon": "epsilon",
    **dict.fromkeys(("until", "partition", "task", "table", "classes", "class_names"), "plan"),
    **dict.fromkeys(("encoding", "adaptive", "pretrained", "lora", "training.hold_out"), "plan"),
}
"""The keys and tables of a plan that all lines share, each with the argument that sets it. They
decide what the samples are, or how they are scored."""
_OF_EXCHANGES: Final = {"matching.k", "matching.l", "central", "cfl"}
"""Keys and tables that no site reads while it trains alone."""


@dataclass(frozen=True, kw_only=True)
class Lines:
    """The lines that compare some `methods`, of which the last is `local`.

    Attributes:
        common: what the plans of all lines share. Its method is `auto`.
        methods: the names of the lines. Each is that of a method, unless it is among the `named`.
        changes: the user's dotted keys, which `common` has already, and which no line replaces.
        has_module: whether the model is a user's module, for which all methods get auto's ending.
        named: by name, each line of a user's dict, as the `Lines` of its one method and its keys.
            `common` and `changes` are then those of the first one, and so are the baselines.
        variant: what the user has written for it, if it is such a line.
    """

    common: Plan
    methods: Sequence[str]
    changes: Mapping[str, Any]
    has_module: bool = False
    named: Mapping[str, Lines] = field(default_factory=dict)
    variant: Variant | None = None

    @property
    def with_models(self) -> list[str]:
        """The lines whose models and verdicts the user gets, in the order of the table."""
        names = [*self.methods]
        if BASELINE in names and not self.named and self._has_two_forms(BASELINE):
            names.insert(names.index(BASELINE) + 1, BLENDED_BASELINE)
        return names

    def _has_two_forms(self, method: str) -> bool:
        """Tell whether neither the method itself nor the user has decided on its ending."""
        is_open = self.has_module and self.changes.get("final.blend") is None
        can_blend = self.common.blends
        return is_open and can_blend and not changed(self.common, {"method": method}).blends

    def method_of(self, line: str) -> str:
        """Return the method that a line runs."""
        if line in self.named:
            return self.named[line].methods[0]
        return BASELINE if line == BLENDED_BASELINE else line

    def setting_of(self, line: str) -> Lines:
        """Return the lines that have the keys of this one."""
        return self.named.get(line, self)

    @property
    def settings(self) -> dict[str, Lines]:
        """By `setting`, one of the lines that have it; first the common one."""
        settings = {self.setting: replace(self, methods=[AUTO], named={})}
        for lines in self.named.values():
            settings.setdefault(lines.setting, lines)
        return settings

    @property
    def setting(self) -> str:
        """Hex digits that lines share if a site trains alone in the same way for them."""
        keys = [key for key, value in self.changes.items() if value is not None]
        read_alone = [key for key in keys if _OF_EXCHANGES.isdisjoint([key, key.split(".")[0]])]
        return digest_of({key: repr(self.changes[key]) for key in read_alone})[:12]

    def with_plans(self, change: Callable[[Lines], Plan]) -> Lines:
        """Return the lines with what a function makes of each `common` plan."""
        named = {name: lines.with_plans(change) for name, lines in self.named.items()}
        return replace(self, common=change(self), named=named)

    def plan_of(self, line: str) -> Plan:
        """Return the plan by which devices would run a line. Raises UserError."""
        method = self.method_of(line)
        return self.setting_of(line).plan_by(method, is_blended=line == BLENDED_BASELINE)

    def plan_by(self, method: str, *, is_blended: bool = False) -> Plan:
        """Return the plan of a method with the common keys. Raises UserError."""
        plan = changed(self.common, {"method": method})
        # The ending brings no models from sums, which would hide what the method itself does.
        can_sum = plan.n <= OPEN_PLACES and not plan.privacy.enabled
        defaults: dict[str, Any] = {"final.sums": plan.blends and can_sum}
        if is_blended or (has_ending(method) and self._has_two_forms(method)):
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
        """The plan of the first line, which the experiment writes for devices."""
        return self.plan_of(self.methods[0])

    @property
    def of_alone(self) -> Plan:
        """The plan by whose rules each site trains the model alone that all lines are judged by."""
        return changed(self.plan_by(AUTO), {"final.verdict": True})


def in_order(methods: Sequence[str]) -> list[str]:
    """Return each of some methods once, and `local` last."""
    return [*dict.fromkeys(name for name in methods if name != ALONE), ALONE]
