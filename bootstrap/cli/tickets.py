"""The commands of a federation with tickets: `bootstrap init`, `invite` and `revoke`."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from peer.base.files.atomic import OWNER_ONLY
from peer.base.files.user_files import text_of, write_output
from peer.cli import table_options as table
from peer.errors import UserError
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, FLOWER, HUB, OWN
from peer.plan.methods import AUTO, traits_of
from peer.plan.periods import OPEN, seconds_of
from peer.plan.safety import GROUPS_REVEAL
from peer.runtime.start.plan_check import warn_of_choice
from peer.storage.run_directory import PLAN
from peer.system import shell
from peer.text.terminal import print

if TYPE_CHECKING:
    from bootstrap.tickets.directory import Addresses, FederationDirectory
    from bootstrap.tickets.first_plan import Wishes

NODE_PATIENCE: Final = 20.0
"""Seconds within which a running node must have taken a revocation."""
_OWN_CODE: Final = ("data", "model", "train", "evaluate")

State = Annotated[
    Path | None,
    typer.Option(
        help="The federation's directory; if not given, the current one or the only one in it.",
        envvar="PANMESH_BOOTSTRAP_STATE",
        metavar="DIR",
    ),
]
Advertise = Annotated[
    list[str] | None,
    typer.Option(
        help="Address that tickets name; repeatable. This machine's own if not given.",
        metavar="HOST[:PORT]",
        envvar="PANMESH_BOOTSTRAP_ADVERTISE",
    ),
]
Direction = Annotated[
    str | None,
    typer.Option(help="Whether a --metric of your own is better high or low.", metavar="max|min"),
]
Name = Annotated[str, typer.Argument(help="The name of the device, or of a ticket for several.")]


def init(
    directory: Annotated[Path, typer.Argument(help="Directory to make.", metavar="DIR")],
    *,
    label: Annotated[
        str | None,
        typer.Option(help="Column of a table that the devices predict.", metavar="COLUMN"),
    ] = None,
    task: Annotated[
        str | None,
        typer.Option(help="classification or regression; if not given, the devices' labels tell."),
    ] = None,
    metric: Annotated[
        str | None,
        typer.Option(
            help="The score to show first, such as auc or mae; or the number of the devices' "
            "--evaluate that decides."
        ),
    ] = None,
    direction: Direction = None,
    subject: Annotated[
        str | None,
        typer.Option(help="Column of the patient whose rows stay together.", metavar="COLUMN"),
    ] = None,
    model: Annotated[
        str | None,
        typer.Option(
            help="custom for your PyTorch module, flower for a Flower app, or hf:NAME for texts or "
            "photographs. A table needs none."
        ),
    ] = None,
    method: Annotated[
        str, typer.Option(help="How devices choose whom to learn with, such as panm-grad or cfl.")
    ] = AUTO,
    text: table.Texts = None,
    positive: table.Positive = None,
    omit: table.Omit = None,
    rounds: Annotated[
        str, typer.Option(help="Rounds to learn; open goes on without end.", metavar="N|open")
    ] = OPEN,
    pace: Annotated[
        str | None,
        typer.Option(help="Time between two rounds, such as 30s; 10m if they have no end."),
    ] = None,
    min_peers: Annotated[
        int | None, typer.Option(help="Devices that must be present to begin; 2 if not given.")
    ] = None,
    share: table.Share = None,
    epsilon: table.Epsilon = None,
    example: Annotated[
        Path | None,
        typer.Option(
            help="A public table with the devices' columns, for ranges and category names.",
            metavar="FILE",
        ),
    ] = None,
    start_from: Annotated[
        Path | None, typer.Option(help="A safetensors export to start from.", metavar="FILE")
    ] = None,
    plan: Annotated[
        Path | None,
        typer.Option(help="A simulation's plan or your own, in place of the options above."),
    ] = None,
    listen: Annotated[
        str | None,
        typer.Option(
            help="Address to listen on; port 7700 of every address if not given.",
            metavar="HOST:PORT",
        ),
    ] = None,
    advertise: Advertise = None,
) -> None:
    """Found a federation: write a commented plan and the node's key into DIR."""
    from bootstrap.tickets.directory import Addresses, FederationDirectory
    from bootstrap.tickets.first_plan import Wishes, check_labels

    if task not in (None, "classification", "regression"):
        raise UserError(f"there is no task {task!r}", "write classification or regression")
    if not (rounds == OPEN or (rounds.isascii() and rounds.isdigit() and len(rounds) < 10)):
        raise UserError(f"--rounds {rounds} is no number", "write a number, or open")
    if traits_of(method).needs_n:
        raise UserError(
            f"the method {method} needs a fixed number of devices", "give a --plan FILE with n"
        )
    roles = table.roles_of(label, task, positive=positive, omit=omit, text=text, subject=subject)
    start, content = None, None
    if start_from is not None:
        from peer.joining.agreement.requests import digest_of
        from peer.storage.start import Start

        first = Start.of(start_from)
        check_labels(roles, first.card)
        content = first.content()
        start = first.card, digest_of(content)
    name, count = directory.resolve().name, OPEN if rounds == OPEN else int(rounds)
    if example is not None and start:
        raise UserError("the model to start from has its ranges already", "leave out --example")
    encoding = None
    if example is not None and plan is None:
        from bootstrap.tickets.example_table import example_of

        with table.in_terms_of_flags():
            encoding, task = example_of(example, roles, task, has_columns=model is None)
    elif epsilon and not (start or plan):
        raise UserError(
            "with --epsilon, ranges and category names must come from the plan",
            "give --example FILE: a public or made-up table with the devices' columns",
        )
    wishes = Wishes(
        name, roles, task, count, pace, min_peers, start, model, metric, share and share.value,
        epsilon, encoding, method, direction,
    )  # fmt: skip
    toml = _first_plan(directory, plan, wishes, example)
    if start_from is not None:
        first.check(Plan.from_toml(toml))
    made = FederationDirectory.found(
        directory, toml, addresses(Addresses(), listen, advertise), content
    )
    tell_of_founding(made)
    print(f"serve it: bootstrap --state {shell.quoted(str(directory))}")


def _first_plan(directory: Path, file: Path | None, wishes: Wishes, example: Path | None) -> str:
    """Return the TOML of a new federation. Raises UserError for wishes that have no effect."""
    from bootstrap.tickets.directory import FederationDirectory
    from bootstrap.tickets.first_plan import Wishes, plan_text
    from bootstrap.tickets.trial_plan import (
        check_public_ranges,
        fleet_text,
        is_of_trial,
        with_public_ranges,
    )

    has_plan = (directory / PLAN).exists()
    if FederationDirectory.is_at(directory) or not (file or has_plan):
        return plan_text(wishes)
    source = file or directory / PLAN
    given = Plan.from_toml(text := text_of(source, "the plan"), source=str(source))
    allowed = [Wishes(wishes.name), Wishes(wishes.name, min_peers=2)]
    is_trial = not has_plan and is_of_trial(given)
    # Given alone, such a plan stays as it is: its user may wait for the devices to finish.
    adapts = is_trial and wishes not in allowed
    if adapts:
        allowed = [
            Wishes(wishes.name, rounds=wishes.rounds, pace=wishes.pace, min_peers=wishes.min_peers)
        ]
    if wishes not in allowed or (file and has_plan):
        raise UserError(
            f"the plan is {source}, so options of a plan have no effect",
            "leave them out, or name an empty directory without --plan",
        )
    if example is not None:
        with table.in_terms_of_flags():
            given = Plan.from_toml(text := with_public_ranges(text, example, wishes.name))
    check_public_ranges(given)
    if is_trial and not adapts:
        print(f"{source} is a simulation's plan, for {given.n} devices and {given.rounds} rounds")
        print("hint: with --pace 10m, init makes it a fleet of any size that keeps learning")
    if not adapts:
        return text
    text = fleet_text(given, wishes)
    fleet = Plan.from_toml(text)
    end = "without end" if fleet.until == OPEN else f"for {fleet.last} rounds"
    print(
        f"{source} is a simulation's plan: {fleet.n or 'any number of'} devices learn by it, {end}"
    )
    return text


def addresses(stored: Addresses, listen: str | None, advertise: list[str] | None) -> Addresses:
    """Return the stored addresses, with those that flags replace."""
    named = tuple(
        part.strip() for own in advertise or () for part in own.split(",") if part.strip()
    )
    return stored.model_copy(
        update={"listen": listen or stored.listen, "advertise": named or stored.advertise}
    )


def _asks_for_evaluate(plan: Plan) -> bool:
    """An app and a custom task have metrics of their own, with a direction."""
    return plan.task.direction is not None and plan.model != FLOWER and plan.task.kind != CUSTOM


def tell_of_founding(made: FederationDirectory) -> None:
    """Print what a new directory holds, and the next step."""
    print(f"wrote {made.path / PLAN} and the node's secret key")
    plan = made.plan()
    warn_of_choice(plan)
    if plan.model == CUSTOM:
        print("each device names its module: peer --model MODULE:FUNCTION")
    elif plan.model == FLOWER:
        print("each device names its app: peer --flower DIR")
    elif plan.data == OWN and not plan.table.labels:
        print("for tables, name the column to predict there: label, under [table]")
    if _asks_for_evaluate(plan):
        better = "higher" if plan.task.direction == "max" else "lower"
        print(f"{plan.task.metric} decides, and {better} is better")
        print("each device measures it: peer --evaluate MODULE:FUNCTION, or its validation_step")
    if plan.task.infer:
        print("the first devices' labels decide between classification and regression")
    if plan.by_sums:
        print("only masked sums leave the devices; they need three")
    if plan.finds_groups:
        of_data = "with tables or vectors, " if plan.tailored else ""
        print(f"{of_data}six or more devices look for groups: {GROUPS_REVEAL}")
    elif plan.by_sums:
        print("the devices find no clusters")
    if plan.epsilon:
        print(
            f"one fit spends epsilon = {plan.epsilon:g}, among the first {plan.quorum} or more "
            "devices; raise min_peers there to wait for all"
        )
        print("the devices need panmesh's extra dp; peer doctor checks that")
    if plan.model.startswith(HUB):
        print(f"each device agrees to the download by --model {plan.model}")
        print("its --data is a table with text, or images:FOLDER")
    print("invite each device: bootstrap invite NAME", flush=True)


def invite(
    name: Name,
    state: State = None,
    expires: Annotated[str, typer.Option(help="How long the ticket is valid: 2h, 7d.")] = "7d",
    out: Annotated[
        Path | None, typer.Option(help="Write it to a file that only you can read.", metavar="FILE")
    ] = None,
    uses: Annotated[
        int | None, typer.Option(help="Admit so many devices, each by its own name.", metavar="N")
    ] = None,
) -> None:
    """Print a ticket that admits one device by this name, or with --uses several."""
    from bootstrap.tickets.directory import FederationDirectory
    from bootstrap.tickets.fleets import invite_fleet

    if uses is not None and uses < 1:
        raise UserError(f"--uses {uses} would admit nobody", "give the number of devices")
    try:
        seconds = min(seconds_of(expires), 1e9)
    except ValueError as error:
        raise UserError(f"--expires {expires}: {error}") from None
    directory = FederationDirectory.find(state)
    if out is not None and (out.exists() or not os.access(out.parent, os.W_OK)):
        raise UserError(f"--out {out} exists, or cannot be written", "name a new file")
    if uses is None:
        ticket = directory.invite(name, seconds)
        admitted = f"one device as {name.strip()}"
        caution = "Send it as you would a password: whoever uses it first joins under this name."
    else:
        ticket = invite_fleet(directory, name, seconds, uses)
        admitted = "one device" if uses == 1 else f"{uses} devices"
        caution = (
            "Whoever has it can join, by the host's name or by peer --name.\n"
            f"bootstrap revoke {shell.quoted(name.strip())} withdraws it; its devices stay members."
        )
    by_model = {CUSTOM: "--data FILE --model MODULE:FUNCTION", FLOWER: "--flower DIR"}
    plan = directory.plan()
    sources = by_model.get(plan.model, "--data FILE")
    if plan.model == CUSTOM and _asks_for_evaluate(plan):
        sources = " ".join(f"--{name} MODULE:FUNCTION" for name in _OWN_CODE)
        sources += "\nA LightningModule that logs the metric needs neither --train nor --evaluate."
    if out is not None:
        write_output(out, f"{ticket.text()}\n", mode=OWNER_ONLY)
    print(ticket.text() if out is None else f"wrote {out}")
    print(
        f"This ticket admits {admitted}, within {expires}. Keep it secret.\n{caution}\n"
        f"On the device: peer --bootstrap {out.name if out else 'TICKET'} {sources}\n"
        f"The device must reach {' or '.join(map(str, ticket.addresses))}; "
        "bootstrap --advertise HOST changes that.",
        file=sys.stderr,
    )


def revoke(name: Name, state: State = None) -> None:
    """Expel a device, or cancel its ticket. The running node tells all members."""
    from bootstrap.tickets.directory import FederationDirectory
    from bootstrap.tickets.fleets import withdraw

    directory = FederationDirectory.find(state)
    if withdraw(directory.invitations, name):
        _await_node(directory, name.strip())
        print(f"withdrew the ticket for {name.strip()}; the devices that have used it stay members")
        return
    found = directory.invitations.revoke(name)
    is_running = _await_node(directory, found.name)
    if found.revoked:
        print(f"{found.name} was revoked before")
    elif found.card is None:
        print(f"cancelled the ticket for {found.name}")
    else:
        if is_running:
            print(f"revoked {found.name}; the running bootstrap node tells the members")
        else:
            print(f"revoked {found.name}; the members learn of it once the bootstrap node runs")
        print(
            "Any shared networks keep what they learned from it. Models from sums are fitted "
            "again without its rows, only if three members remain and the plan has no epsilon."
        )
        _warn_of_open_ticket(directory, found.card.peer)


def _warn_of_open_ticket(directory: FederationDirectory, peer: str) -> None:
    """Say so if a revoked device holds a ticket that would admit it under a new key."""
    for fleet in directory.invitations.read().fleets:
        is_open = fleet.withdrawn is None and fleet.uses_left and time.time() < fleet.expires
        if is_open and peer in fleet.holders:
            print(
                "With an empty state it can use its ticket again; "
                f"bootstrap revoke {shell.quoted(fleet.name)} withdraws that ticket."
            )


def _await_node(directory: FederationDirectory, name: str) -> bool:
    """Wait until the node has signed the invitations as they are now; tell whether it runs.

    Raises UserError if it runs and does not sign them.
    """
    from peer.observing.stored import member_list_in
    from peer.storage.health_file import is_deserted

    if not (directory.path / "lock").exists() or is_deserted(directory.path):
        return False
    serial = directory.invitations.read().serial
    end = time.monotonic() + NODE_PATIENCE
    while time.monotonic() < end:
        signed = member_list_in(directory.path)
        if signed is not None and signed.serial >= serial:
            return True
        time.sleep(0.1)
    if is_deserted(directory.path):
        return False
    raise UserError(
        f"the revocation of {name} is stored, but the running bootstrap node has not taken it",
        f"see the node's log, check that its user can read {directory.invitations.path}, and "
        "restart it",
    )
