"""`peer rollback`: list a device's last models, pin one, or lift the pin."""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from peer.cli.parsing import AsJson
from peer.cli.setting_options import State, settings_of
from peer.errors import StateError, UserError
from peer.metrics.headline import headline_named
from peer.storage.run_directory import replica_states
from peer.text.terminal import print

if TYPE_CHECKING:
    from peer.storage.kept_models import KeptModel


def rollback(
    context: typer.Context,
    number: Annotated[
        int | None, typer.Argument(help="The model to pin, by its number in the list.")
    ] = None,
    *,
    lift: Annotated[bool, typer.Option("--lift", help="Use the newest model again.")] = False,
    state: State = None,
    as_json: AsJson = False,
) -> None:
    """List this device's last usable models, or pin the one with a NUMBER.

    Predictions, exports and reports use a pinned model until you lift the pin. The peer may be
    running, and goes on learning.
    """
    from peer.storage.generations import stand_in
    from peer.storage.kept_models import describe_model, kept_models, lift_pin, pin_model
    from peer.storage.state import IDENTITY

    path = settings_of(context, state=state).state
    if lift and number is not None:
        raise UserError("--lift takes no number", "give either a model's number or --lift")
    if not ((path / IDENTITY).exists() or kept_models(path)):
        replicas = replica_states(path)
        hint = f"name a replica: --state {replicas[0]}" if replicas else "give a peer's --state"
        raise UserError(f"no peer has run in {path}", hint)
    if lift:
        lift_pin(path)
    elif number is not None:
        pin_model(path, number)
        _warn_of_other_code(path)
    models = [describe_model(folder) for folder in kept_models(path)]
    if as_json:
        listed = [_fields(model) for model in models]
        print(json.dumps({"pinned": _pinned_number(path), "models": listed}, indent=2))
        return
    # The list comes first, because it is needed to replace a damaged pin.
    if models:
        print(f"model  generation  round  {'made':16}  score on the test samples")
        print("\n".join(map(_line, models)), end="\n\n")
    if (pinned := _pinned_number(path)) is not None:
        print(f"Model {pinned} is pinned. To use the newest one again, add --lift.")
    elif models and stand_in(path) is not None:
        print(
            "A temporary model of the new code is in use. To pin a model instead, add its number."
        )
    elif models:
        print("No model is pinned, so the newest one is in use. To pin one, add its number.")
    else:
        print("No model is kept yet. A device keeps one at each renewal, and before a change.")


def _warn_of_other_code(state: Path) -> None:
    """The pin stands all the same: the code may be installed next, or be a program's own."""
    from peer.export.loading import model_in
    from peer.storage.generations import directory_in_use
    from peer.storage.state import stored_card

    card = stored_card(directory_in_use(state))
    if card is None or card.factory is None:
        return
    try:
        model_in(directory_in_use(state))
    except (UserError, StateError) as error:
        warning = f"warning: the pinned model cannot be loaded here: {error.message}"
        print(warning, file=sys.stderr)
        print("hint: it needs the module code that it was trained with", file=sys.stderr)


def _pinned_number(state: Path) -> int | None:
    from peer.storage.kept_models import pinned_model

    folder = pinned_model(state)
    return None if folder is None else int(folder.name)


def _fields(model: KeptModel) -> dict[str, object]:
    """Return a model for --json, which has the key `has_other_code` only where that holds."""
    fields = model._asdict()
    if not model.has_other_code:
        del fields["has_other_code"]
    return fields


def _line(model: KeptModel) -> str:
    if model.metric is None:
        return f"{model.number:5}  damaged"
    made = time.strftime("%Y-%m-%d %H:%M", time.localtime(model.time))
    score = headline_named(model.metric).text(model.score)
    if model.has_other_code:
        score += ", with other code"
    return f"{model.number:5}  {model.generation:10}  {model.round:5}  {made}  {score}"
