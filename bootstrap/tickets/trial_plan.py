"""Makes the plan of a fleet from the one that a trial of `simulate_sites` has ended with.

The trial decides what is learned and how. Who takes part, for how long and over which links is as
in any plan of `bootstrap init`, unless the trial's plan says something of its own there.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import tomli_w

from bootstrap.tickets.first_plan import HEADER, Wishes, plan_text
from peer.errors import UserError
from peer.plan import NetworkPlan, Plan
from peer.plan.catalog import FLOWER
from peer.plan.module_settings import REPLACED
from peer.plan.periods import OPEN
from peer.plan.tables.data import Encoding

_TRIAL: Final = "sites"
"""The name of a trial's plan, and the kind of its partition."""


def is_of_trial(plan: Plan) -> bool:
    """Tell whether a trial has written a plan. Any other plan is served as it stands."""
    has_sites = plan.partition.kind == _TRIAL and bool(plan.partition.names)
    has_checked_app = bool(plan.n) and plan.app_server not in (None, REPLACED)
    return (has_sites and plan.name == _TRIAL) or has_checked_app


def check_public_ranges(plan: Plan) -> None:
    """Raise UserError for a plan with an epsilon whose ranges and names are of a trial's rows."""
    if is_of_trial(plan) and plan.has_noise and plan.encoding != Encoding():
        raise UserError(
            "the simulation took this plan's ranges and category names from the sites' private "
            "rows, which epsilon does not cover",
            "run bootstrap init DIR --plan FILE --example TABLE, with a public or made-up table",
        )


def with_public_ranges(text: str, example: Path, name: str) -> str:
    """Return a plan's TOML with the encoding of an `example` table. A trial's gets another `name`,
    since it is no longer the one that the trial has run. Raises UserError."""
    from bootstrap.tickets.changed_plan import edited, with_example

    if is_of_trial(Plan.from_toml(text)):
        text = edited(text, {"name": "federation" if name == _TRIAL else name})
    return with_example(text, example)


def fleet_text(trial: Plan, wishes: Wishes) -> str:
    """Return the fleet's plan as TOML. Of the `wishes`, only the name, the rounds, the pace and
    `min_peers` count. Raises UserError."""
    keys = trial.model_dump(mode="json", exclude_defaults=True)
    keys.pop("partition", None)
    if trial.model == FLOWER:  # an app's default is another
        keys.setdefault("matching", {})["weighting"] = trial.matching.weighting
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
    return f"{HEADER}\n{tomli_w.dumps(keys)}"


def _chosen(network: NetworkPlan) -> dict[str, Any]:
    """Return the keys that a trial's plan states. Where it spells out all of them, as `to_toml`
    does, a default is nobody's choice."""
    is_spelled_out = network.model_fields_set >= network.model_dump(exclude_none=True).keys()
    return network.model_dump(exclude_unset=True, exclude_defaults=is_spelled_out)
