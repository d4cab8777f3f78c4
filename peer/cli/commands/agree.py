"""`peer agree`: the owner's consent to a smaller table, another use of its columns, or groups."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

import typer

from peer.cli.setting_options import State, settings_of
from peer.errors import UserError
from peer.plan.tables.data import MAX_COLUMNS
from peer.text.terminal import print


def agree(
    context: typer.Context,
    code: Annotated[
        str | None, typer.Argument(help="The code of the request, as the device has shown it.")
    ] = None,
    state: State = None,
) -> None:
    """Confirm a smaller table, or let a device with a floor use further columns or find groups.

    Without CODE, show what is agreed and what is asked. A running peer goes on by itself.
    """
    from peer.data.dataset.use import Use
    from peer.storage.owner.consent import Consent
    from peer.storage.owner.known_table import KnownTable, confirm_smaller

    path = settings_of(context, state=state).state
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
    if consent.agreed is None and table.data is not None:
        print("The device waits for no consent. It has no floor, and so follows every plan.")
        return
    if consent.agreed is None:
        raise UserError(
            f"no device with a floor has read a table with the state {path}",
            "give its --state DIR; a device without a floor follows every plan without asking",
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
        raise UserError(
            "that is not the code of the present request, so nothing was agreed",
            "the plan may have changed again; peer agree without a code shows what is asked now",
        )


def _print_list(title: str, items: Iterable[str]) -> None:
    print(title)
    for item in items:
        print(f"  - {item}")
