"""`bootstrap change`: the members of a federation learn a new model, and need no new tickets."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bootstrap.cli.tickets import Direction, State
from peer.base.files.atomic import write_atomically
from peer.base.files.user_files import text_of
from peer.base.names import shown
from peer.cli import table_options as table
from peer.errors import UserError
from peer.plan import Plan
from peer.plan.adjustment import changes_text
from peer.plan.safety import GROUPS_REVEAL
from peer.plan.tables.data import Encoding
from peer.storage.owner.protection import Protection
from peer.storage.run_directory import PLAN
from peer.system import shell
from peer.text.terminal import print

if TYPE_CHECKING:
    from bootstrap.tickets.rollout import Rollout


def change(
    state: State = None,
    *,
    label: Annotated[
        str | None, typer.Option(help="Another column to predict.", metavar="COLUMN")
    ] = None,
    task: Annotated[
        str | None,
        typer.Option(help="classification or regression; for a new label, the devices can tell."),
    ] = None,
    positive: table.Positive = None,
    metric: Annotated[str | None, typer.Option(help="Another main metric.")] = None,
    direction: Direction = None,
    omit: Annotated[
        list[str] | None, typer.Option(help="Further columns to ignore.", metavar="A,B")
    ] = None,
    keep: Annotated[
        list[str] | None,
        typer.Option(help="Omitted columns or former labels to use as features.", metavar="A,B"),
    ] = None,
    model: Annotated[
        str | None, typer.Option(help="Another model: a built-in one, or hf:NAME.")
    ] = None,
    epsilon: Annotated[
        float | None,
        typer.Option(help="A new total of epsilon, which includes what is spent.", metavar="E"),
    ] = None,
    example: Annotated[
        Path | None,
        typer.Option(help="A public table with the new columns, as for init.", metavar="FILE"),
    ] = None,
    module_of: Annotated[
        str | None,
        typer.Option(help="Roll out the module code that this device has.", metavar="DEVICE"),
    ] = None,
) -> None:
    """Make the devices learn a new model: with new columns, classes or code, or another task.

    To add a column, let the sites add it to their tables, and then run this without options. Edits
    of plan.toml take effect too. Members and keys stay, and each device predicts with its last
    model until the new one is ready.
    """
    from bootstrap.tickets.changed_plan import Change, next_text
    from bootstrap.tickets.directory import FederationDirectory, check_change, checked
    from bootstrap.tickets.rollout import check_one_module, lacking_outputs, members_of, rollout_of

    if task not in (None, "classification", "regression"):
        raise UserError(f"there is no task {task!r}", "write classification or regression")
    directory = FederationDirectory.find(state)
    file, served = directory.path / PLAN, directory.served()
    roles = table.roles_of(label, task, positive=positive, omit=omit, keep=keep)
    written = text_of(file, "the plan")
    devices = members_of(directory, served) if served else []
    if module_of is not None and model is not None:
        raise UserError("--module-of and --model exclude each other", "leave one out")
    rollout = None if module_of is None else rollout_of(devices, module_of)
    if rollout is None and model is None:
        check_one_module(devices)
    with table.in_terms_of_flags():
        module = rollout.module if rollout else None
        wanted = Change(roles, task, metric, model, epsilon, example, module, direction)
        text = next_text(written, served, wanted)
    plan = checked(Plan.from_toml(text, source="the changed plan"))
    check_change(directory, plan)
    try:
        write_atomically(file, text)
    except OSError as error:
        raise UserError(f"cannot write {file}: {error.strerror}") from None
    print(f"wrote generation {plan.generation} of {file}")
    if served is not None and (changes := changes_text(served, plan)):
        print(textwrap.fill(f"It changes {changes}.", 100))
    if module_of is None and model is None and (narrow := lacking_outputs(devices)):
        print(f"warning: a class of {shown(narrow)} stays out, as the module has too few outputs")
        print("hint: widen its last layer, and roll that out with --module-of")
    members = sum(not own.revoked for own in directory.invitations.read().invitations)
    if members < plan.quorum:
        print(f"warning: {plan.quorum} devices must be present to begin, and {members} are invited")
        print(f"hint: invite more, or lower min_peers in {file}")
    for paragraph in (*_of_rollout(rollout, plan), *_consequences(served or plan, plan)):
        print(textwrap.fill(paragraph, 100))
    listed = (*Plan.from_toml(written).table.omit, *roles.omit)
    if unasked := [name for name in plan.table.omit if name not in listed]:
        print(f"The plan omits {shown(unasked, len(unasked))}, which was a label or kept out.")
        names = ",".join(name.replace(",", "\\,") for name in unasked)
        print(f"hint: to use that, run this again with --keep {shell.quoted(names)}")


def _of_rollout(rollout: Rollout | None, plan: Plan) -> Iterator[str]:
    """Yield who has the module that a change names, and who must still get it."""
    if rollout is None:
        return
    yield f"The federation now learns the module of {shown(rollout.ready)}."
    if rollout.waiting:
        yield f"These keep predicting until they are started with it: {shown(rollout.waiting)}."
    if len(rollout.ready) < plan.quorum:
        yield f"The rounds go on when {plan.quorum} devices have it."
    if rollout.untold:
        yield f"Nothing is known of the module of {shown(rollout.untold)}."


def _consequences(before: Plan, plan: Plan) -> Iterator[str]:
    """Yield what the operator should know of a change."""
    if plan.encoding != Encoding():
        yield "The columns are those of [encoding] in the plan; --example FILE replaces them."
    elif plan.table.labels:
        yield (
            "The devices read their tables again, and use every column that more than half of the "
            f"first {plan.quorum} or more present have. Each logs the columns that are new."
            + " A category needs three sites."
            * plan.by_sums
        )
    if before.has_noise and plan.has_noise:
        yield (
            f"Spent epsilon still counts against the total of {plan.budget:g}. A device that has "
            "spent it all gives nothing to the new model, and if fewer than three have some left, "
            "each learns alone. --epsilon raises the total, if the devices' owners agree."
        )
    elif plan.has_noise:
        yield "Epsilon does not cover what left the devices before this change."
    if less := [*Protection.of(plan).below(Protection.of(before))]:
        yield (
            f"This plan protects less, since it sends: {'; '.join(less)}. Each device that has "
            "joined without that waits for its owner. Tell the sites to run peer agree."
        )
    yield from _of_groups(before, plan)
    if plan.by_sums or plan.has_noise:
        yield (
            "A device with a floor waits for its owner's consent to another label or subject, "
            "and to any further column. Tell the sites: peer agree shows them what is asked."
        )
    yield (
        "The bootstrap node and running devices follow by themselves; start the others again. Each "
        f"keeps predicting with its last model until the new one has had {plan.rounds} rounds. "
        "bootstrap status shows how far they are, and which cannot follow. The new verdicts may "
        "rest on other test rows, so they cannot be compared with the last ones."
    )


def _of_groups(before: Plan, plan: Plan) -> Iterator[str]:
    """Yield what a change means for the search for groups."""
    if plan.finds_groups and not before.finds_groups:
        yield (
            f"The devices now look for groups of sites: {GROUPS_REVEAL}. A device with a floor "
            "waits for its owner's consent to that."
        )
    elif before.finds_groups and not plan.finds_groups:
        yield "The devices no longer look for groups of sites in their sums."
    elif plan.final.groups and not plan.finds_groups:
        yield "final.groups does nothing in this plan: it needs final.sums, and no noise."
