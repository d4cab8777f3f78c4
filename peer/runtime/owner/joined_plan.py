"""The plan that a device has joined is its floor: a weaker one waits for its owner's consent."""

from __future__ import annotations

import math
from contextlib import suppress
from pathlib import Path

from peer.base.names import name_key
from peer.data.sources.spec import listed, split_spec
from peer.errors import ConsentError, UserError
from peer.plan import Plan
from peer.runtime.owner.floors import Floors
from peer.settings import PeerSettings
from peer.storage.generations import earlier_models, stored_plan
from peer.storage.owner.protection import Joined, Protection


def check_protection(plan: Plan, settings: PeerSettings, *, is_trial: bool = False) -> None:
    """Raise ConsentError if a plan protects less than the device's last one.

    Only an invited device can be given another plan. Unless it `is_trial`, a plan that passes
    becomes the floor, and the question about any other is stored. Raises StateError.
    """
    if not settings.is_invited:
        return
    state = settings.state
    offered = Protection.of(plan)
    stored = Joined.stored(state)
    agreed = (stored and stored.agreed) or _of_last_model(state) or offered
    question = tuple(offered.below(_still_demanded(agreed, offered, settings)))
    # A column that only a later plan has omitted is the operator's to let in again.
    joined = Joined(agreed=offered.model_copy(update={"kept_out": agreed.kept_out}))
    if question:
        joined = Joined(agreed=agreed, asked=offered, question=question)
    if not is_trial and joined != stored:
        joined.keep(state)
    if question:
        hint = f"to agree, run: {joined.command(state)}"
        if is_trial and joined != stored:
            hint = "start the peer: it sends nothing of that, and shows the command to agree by"
        raise ConsentError(f"this device's owner has not agreed to {'; '.join(question)}", hint)


def _of_last_model(state: Path) -> Protection | None:
    for folder in (state, *earlier_models(state)[-1:]):
        with suppress(UserError):
            if (plan := stored_plan(folder)) is not None:
                return Protection.of(plan)
    return None


def _still_demanded(agreed: Protection, offered: Protection, settings: PeerSettings) -> Protection:
    """Return the protection without what the owner has decided by flags and options."""
    floors = Floors.of(settings)
    options = split_spec(settings.data or "")[2]
    by_owner = [name for role in ("omit", "keep", "label") for name in listed(options, role)]
    decided = set(map(name_key, (*by_owner, *settings.sources.omitted)))
    demanded = dict(agreed)
    demanded["kept_out"] = tuple(own for own in agreed.kept_out if name_key(own) not in decided)
    if settings.share == "models":
        demanded["by_sums"] = False
    if settings.epsilon == math.inf or floors.epsilon is not None:
        demanded["noise"] = None
    if floors != Floors():  # `Guard` then asks about each use of the table
        demanded |= {"kept_out": (), "finds_groups": offered.finds_groups}
    return Protection(**demanded)
