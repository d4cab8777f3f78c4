"""`peer agree`: the owner's consent to a weaker plan, a smaller table, or other columns."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from peer.cli.setting_options import State, settings_of
from peer.errors import UserError
from peer.plan.tables.data import MAX_COLUMNS
from peer.text.terminal import print

if TYPE_CHECKING:
    from peer.storage.owner.consent import Consent
    from peer.storage.owner.protection import Joined


def agree(
    context: typer.Context,
    code: Annotated[
        str | None, typer.Argument(help="The code of the request, as the device has shown it.")
    ] = None,
    state: State = None,
) -> None:
    """Accept a plan that protects less, a smaller table, or what a floor does not allow yet.

    Without CODE, show what is agreed and what is asked. A running peer goes on by itself.
    """
    from peer.storage.owner.consent import Consent
    from peer.storage.owner.known_table import KnownTable, confirm_smaller
    from peer.storage.owner.protection import Joined

    path = settings_of(context, state=state).state
    joined = Joined.stored(path)
    if joined is not None and joined.asked is not None:
        _agree_to_less(joined, path, code)
        return
    consent = Consent.stored(path)
    table = KnownTable.stored(path)
    if table.loss is not None:
        if code is None:
            print(f"The table has shrunk: it has {table.loss}.")
            print("The device does not learn from it, and goes on by itself if the rows come back.")
            print(f"If the smaller table is right, run: {table.command(path)}")
            return
        if confirm_smaller(path, code.lower()):
            print(f"You have confirmed the smaller table: {table.loss}.")
            print("A running peer goes on by itself; else start it again.")
            return
        if consent.asked is None:
            raise UserError(
                "that is not the code of the present request, so nothing was agreed",
                "the table may have changed again; peer agree without a code shows what is asked",
            )
    if consent.agreed is None and (table.data is not None or joined is not None):
        print("The device waits for no consent. It follows every plan that protects it as well.")
    else:
        _agree_to_use(consent, path, code)


def _agree_to_use(consent: Consent, path: Path, code: str | None) -> None:
    """Show or accept the use of its table that a device with a floor waits for."""
    from peer.data.dataset.use import Use
    from peer.storage.owner.consent import Consent

    if consent.agreed is None:
        raise UserError(
            f"no device has joined or read a table with the state {path}", "give its --state DIR"
        )
    if (code is None or consent.asked is None) and consent.agreed != Use():
        _print_list("You have agreed to:", consent.agreed.beyond(Use(), MAX_COLUMNS))
    if consent.asked is None:
        print("The device waits for no consent.")
    elif code is None:
        _print_list("The device waits for your consent to:", consent.question(MAX_COLUMNS))
        print("peer doctor lists what would leave, and who would see it.")
        if consent.asks_for_columns:
            print("To refuse a column, start the peer with it in #omit; if the others use it")
            print("already, the operator must then repeat the change.")
        print("If you do nothing, this device stays out, and the others may be too few to go on.")
        print(f"To agree, run: {consent.command(path)}")
    elif code.lower() == consent.asked.code:
        Consent(agreed=consent.asked.added_to(consent.agreed)).keep(path)
        _print_list("You have now also agreed to:", consent.question(MAX_COLUMNS))
        print("A running peer goes on by itself; else start it again.")
    else:
        raise _other_code()


def _agree_to_less(joined: Joined, state: Path, code: str | None) -> None:
    """Show or accept the weaker plan that a device waits for. Raises UserError."""
    from peer.storage.owner.protection import Joined

    assert joined.asked is not None
    if code is None:
        _print_list(
            "The plan now protects less. The device waits for your consent to:", joined.question
        )
        print("peer doctor lists what would leave, and who would see it.")
        print("If you do nothing, this device stays out, and the others may be too few to go on.")
        print(f"To agree, run: {joined.command(state)}")
    elif code.lower() == joined.code:
        Joined(agreed=joined.asked).keep(state)
        _print_list("You have now agreed to:", joined.question)
        print("A running peer goes on by itself; else start it again.")
    else:
        raise _other_code()


def _other_code() -> UserError:
    return UserError(
        "that is not the code of the present request, so nothing was agreed",
        "the plan may have changed again; peer agree without a code shows what is asked now",
    )


def _print_list(title: str, items: Iterable[str]) -> None:
    print(title)
    for item in items:
        print(f"  - {item}")
