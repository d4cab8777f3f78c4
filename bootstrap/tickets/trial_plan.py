"""Makes the plan of a fleet from the one that a trial of `simulate_sites` has ended with.

The trial decides what is learned and how. Who takes part, for how long and over which links is as
in any plan of `bootstrap init`, unless the trial's plan says something of its own there.
"""

from __future__ import annotations

from typing import Any, Final

import tomli_w

from bootstrap.tickets.first_plan import HEADER, Wishes, plan_text
from peer.base.logs import warn_once
from peer.plan import NetworkPlan, Plan
from peer.plan.periods import OPEN
from peer.plan.tables.data import Encoding

_TRIAL: Final = "sites"
"""The name of a trial's plan, and the kind of its partition."""


def is_of_trial(plan: Plan) -> bool:
    """Tell whether a trial has written a plan. Any other plan is served as it stands."""
    has_sites = plan.partition.kind == _TRIAL and bool(plan.partition.names)
    return has_sites and plan.name == _TRIAL


def fleet_text(trial: Plan, wishes: Wishes) -> str:
    """Return the fleet's plan as TOML. Of the `wishes`, only the name, the rounds, the pace and
    `min_peers` count. Raises UserError."""
    keys = trial.model_dump(mode="json", exclude_defaults=True)
    del keys["partition"]
    if not trial.traits.needs_n:
        del keys["n"]
    if wishes.rounds != OPEN:
        keys["rounds"] = wishes.rounds
        keys.pop("until", None)
    elif trial.privacy.enabled:  # its epsilon is that of the trial's rounds
        wishes = wishes._replace(rounds=trial.rounds)
    else:
        keys.setdefault("until", OPEN)

    usual = Plan.from_toml(plan_text(wishes))
    keys |= {"name": usual.name, "method": trial.method}
    keys["network"] = usual.network.model_dump(exclude_defaults=True) | _chosen(trial.network)
    if wishes.pace or not trial.pace:
        keys["pace"] = usual.pace
    if wishes.min_peers is not None:
        keys["min_peers"] = wishes.min_peers
    elif trial.epsilon:  # there is one fit, among those who are present
        keys.setdefault("min_peers", trial.n)
    if trial.epsilon and trial.encoding != Encoding():
        warn_once(
            "every device sees the plan's [encoding]; if the simulation took it from private rows, "
            "epsilon does not cover that: write public ranges and categories there"
        )
    return f"{HEADER}\n{tomli_w.dumps(keys)}"


def _chosen(network: NetworkPlan) -> dict[str, Any]:
    """Return the keys that a trial's plan states. Where it spells out all of them, as `to_toml`
    does, a default is nobody's choice."""
    is_spelled_out = network.model_fields_set >= network.model_dump(exclude_none=True).keys()
    return network.model_dump(exclude_unset=True, exclude_defaults=is_spelled_out)
