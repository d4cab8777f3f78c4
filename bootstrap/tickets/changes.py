"""Which changes of its plan a federation with tickets can take."""

from __future__ import annotations

from bootstrap.registry.results import front_in, plan_in
from bootstrap.tickets.directory import FederationDirectory
from peer.errors import UserError
from peer.plan import Plan
from peer.plan.plan import ADJUSTABLE


def check_change(directory: FederationDirectory, plan: Plan) -> None:
    """Raise UserError for a plan that does not continue what the devices have learned."""
    saved, run = directory.invitations.read(), directory.run
    if any(own.index >= plan.places and not own.revoked for own in saved.invitations):
        raise UserError(f"n = {plan.n} leaves no place for invited devices", "leave n out")
    if not saved.plan or not front_in(run):
        return
    served = Plan.from_toml(saved.plan)
    wanted = plan_in(run, plan)
    if wanted.digest != served.digest:
        keys = _differences(served.model_dump(), wanted.model_dump())
        fixed = [key for key in keys if key not in ADJUSTABLE]
        fixed = [key for key in fixed if key != "rounds"] or fixed
        raise UserError(
            f"the plan's file changes {', '.join(fixed[:4])}, but learning has begun",
            "now only the rounds and their pace may change; for more, found a new federation. With "
            "the same columns and classes it can start from an export: bootstrap init --start-from",
        )


def _differences(one: dict[str, object], other: dict[str, object]) -> list[str]:
    found = []
    for key, value in one.items():
        if isinstance(value, dict) and isinstance(theirs := other.get(key), dict):
            found += [f"{key}.{name}" for name in _differences(value, theirs)]
        elif value != other.get(key):
            found.append(key)
    return found
