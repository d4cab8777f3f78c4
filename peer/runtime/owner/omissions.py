"""Tells a device's owner when the plan stops keeping a column out, with or without a floor."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from peer.base.files.checksummed import Checksummed
from peer.base.logs import warn_once
from peer.base.names import name_key, shown
from peer.data.sources.spec import encoded, split_list, split_spec
from peer.errors import StateError, UserError
from peer.plan import Plan
from peer.plan.omissions import kept_out, let_in
from peer.settings import PeerSettings
from peer.storage.generations import earlier_models, stored_plan
from peer.storage.owner.spare import write_record
from peer.wording import option

OMITTED: Final = "omitted.json"


class _Omitted(Checksummed):
    """What the last plan kept out. The plan itself is stored only once the rounds begin."""

    columns: tuple[str, ...] = ()


def warn_of_columns_let_in(settings: PeerSettings, plan: Plan, *, is_trial: bool = False) -> None:
    """Warn of columns that the last plan kept out, and neither this one nor the owner does.

    Unless it `is_trial`, this plan then counts as the last one. Raises UserError or StateError.
    """
    if settings.data is None or settings.dealt:
        return
    before = _last_kept_out(settings.state)
    own = [name for name in split_list(split_spec(settings.data)[2].get("omit", "")) if name]
    if lost := [name for name in let_in(before, plan) if name_key(name) not in map(name_key, own)]:
        written = "|".join(map(encoded, (*own, *lost)))
        warn_once(
            f"the plan of generation {plan.generation} no longer keeps out "
            f"{shown(lost, len(lost))}, so those values and category names may now leave "
            "this device; to prevent that, give " + option("omit", [*own, *lost], written=written)
        )
    if not is_trial and (before or kept_out(plan)):
        write_record(_Omitted(columns=kept_out(plan)), OMITTED, settings.state, None)


def _last_kept_out(state: Path) -> tuple[str, ...]:
    with suppress(FileNotFoundError, StateError):
        return _Omitted.load(state / OMITTED).columns
    # Up to release 0.5.0, a state had only the plans of its models.
    for folder in (state, *earlier_models(state)[-1:]):
        with suppress(UserError):
            if (plan := stored_plan(folder)) is not None:
                return kept_out(plan)
    return ()
