"""`peer leave`: end a device's membership, and say what the others keep."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator
from typing import Annotated

import typer

from peer.cli.setting_options import State, settings_of
from peer.errors import DeniedError, UnreachableError, UserError
from peer.plan import Plan
from peer.system import event_loop
from peer.text.characters import harmless
from peer.text.terminal import print


def leave(
    context: typer.Context,
    state: State = None,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
) -> None:
    """End this device's membership, and say what the others keep.

    A running peer stops. The model, the audit, the floors and the spent epsilon stay on the device.
    """
    from peer.joining.leaving import mark_left, tell_node
    from peer.storage.admission import Admission
    from peer.storage.generations import earlier_models, stored_plan

    path = settings_of(context, state=state).state
    if (admission := Admission.of(path)) is None:
        raise UserError(
            f"no device has joined by a ticket with the state {path}",
            "give its --state DIR; without a ticket, stop the peer and ask the operator to run "
            "peer federation revoke",
        )
    name = harmless(admission.name)
    plans = [plan for own in (*earlier_models(path), path) if (plan := stored_plan(own))]
    print(f"When {name} leaves, this stays with the others:")
    for line in _kept_by_others(plans):
        print(textwrap.fill(line, 100, initial_indent="  - ", subsequent_indent="    "))
    print(
        "The floors and any spent epsilon belong to the rows. To join again, keep this state, and\n"
        "start the peer with it and a new ticket."
    )
    try:
        if not (yes or typer.confirm("Leave the federation?")):
            print(f"{name} is still a member")
            return
    except typer.Abort:
        raise UserError(f"no answer, so {name} is still a member", "--yes confirms") from None
    mark_left(path)
    try:
        event_loop.run(tell_node(path, admission))
    except (UnreachableError, DeniedError) as error:
        raise UserError(
            f"{name} has left and sends nothing more, but its node was not told: {error}",
            f"run peer leave again later, or ask the operator for: bootstrap revoke {name}",
        ) from None
    print(f"{name} has left the federation. Its model and its audit stay in {path}.")


def _kept_by_others(plans: list[Plan]) -> Iterator[str]:
    """Yield in plain words what remains of a device that has learned by these plans."""
    if any(not plan.by_sums for plan in plans):
        yield (
            "Their networks keep what they learned from this site's network, and a member may have "
            "stored a copy of it. The federation's column scales still count this site's rows."
        )
    if any(plan.averages for plan in plans):
        yield "Their networks and column scales keep this site's part of the masked sums."
    if any(plan.epsilon for plan in plans):
        yield "The common models keep this site's rows, under the noise of the spent epsilon."
    if any(plan.has_sums and not plan.epsilon for plan in plans[-1:]):
        yield (
            "The common trees and linear model are fitted again without this site's rows, but only "
            "if three members remain and go on learning."
        )
    if plans:
        yield "Their exports, and their models from before a change of the plan, stay as they are."
    has_scores = any(not plan.hides_scores for plan in plans)
    yield (
        "The bootstrap node and the members keep this device's name, public key and last address"
        + (", and the scores that it reported." if has_scores else ".")
    )
