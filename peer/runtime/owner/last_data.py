"""A peer that is started without `--data` or `--model` takes those of its last start.

A column that its owner has omitted stays omitted with any other data, until they name it again.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from pathlib import Path

from peer.base.flower_app import FlowerApp
from peer.base.names import name_key, shown
from peer.base.user_code import HELD
from peer.data.dataset.classes import ClassPlan
from peer.data.sources.spec import encoded, listed, split_spec
from peer.errors import StateError, UserError
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, DATA_SETS, HUB, OWN, model_of
from peer.settings import PeerSettings
from peer.storage.checkpoint import CHECKPOINTS
from peer.storage.generations import holds_model, stored_plan
from peer.storage.owner.known_table import KnownTable
from peer.storage.owner.spare import spare_folder
from peer.storage.remembered import REMEMBERED, Remembered
from peer.storage.state import IDENTITY, Identity
from peer.wording import flag, option

log = logging.getLogger(__name__)


def with_last_data(settings: PeerSettings, plan: Plan | None) -> PeerSettings:
    """Return the settings, with the data and code that their state remembers where they name none.

    A state without a model goes back to a built-in data set of the plan. Raises StateError.
    """
    settings = _with_last_app(settings)
    if settings.flower is not None:
        return settings
    settings = _with_last_code(settings, plan)
    has_model = any(settings.state.glob(CHECKPOINTS))
    if settings.data is None and (has_model or plan is None or plan.data == OWN):
        last = Remembered.of(settings.state)
        settings = settings.model_copy(update={"data": last.data, "dealt": last.dealt})
    omitted = _still_omitted(_last_code(settings.state), settings.data)
    if omitted == settings.sources.omitted:
        return settings
    return settings.with_sources(settings.sources.omitting(omitted))


def _still_omitted(last: Remembered, spec: str | None) -> tuple[str, ...]:
    """Return the columns that the `last` start kept from the models, and that a spec neither omits
    itself nor asks for by name. Raises UserError."""
    before, now = (split_spec(own or "")[2] for own in (last.data, spec))
    omitted = [*last.omitted, *listed(before, "omit")]
    if "label" in now:
        omitted += listed(before, "label")
    roles = ("omit", "keep", "label", "text", "categorical")
    named = {name_key(name) for role in roles for name in listed(now, role)}
    omitted = [name for name in omitted if name and name_key(name) not in named]
    # Without its rule, a renamed column would come back under the name that the file has.
    for rule in listed(before, "rename"):
        old, _, new = rule.partition("@")[0].partition(":")
        if name_key(new) in map(name_key, omitted) and name_key(old) not in named:
            omitted.append(old)
    return tuple(dict.fromkeys(omitted))


def _with_last_app(settings: PeerSettings) -> PeerSettings:
    """Return the settings with the last Flower app, if they name nothing to learn with, and with
    its configs unless they give others. Raises UserError for a config without an app."""
    last = _last_code(settings.state)
    if last.flower is None or any(settings.sources.texts):
        FlowerApp.of(settings.flower, settings.run_config, settings.node_config)
        return settings
    given = settings.sources.flower
    if given is not None and given.path != last.flower.path:
        return settings
    recalled = {
        "flower": settings.flower or Path(last.flower.path),
        "run_config": settings.run_config or [*last.flower.run_config],
        "node_config": settings.node_config or [*last.flower.node_config],
        "dealt": settings.dealt or last.dealt,
    }
    return settings.model_copy(update=recalled)


def _with_last_code(settings: PeerSettings, plan: Plan | None) -> PeerSettings:
    """Return the settings with the last model and task, if the plan needs what they lack.

    No plan needs a step or a measure, so these are recalled only by a start that leaves its model
    to the state.
    """
    if plan is None:
        with suppress(UserError):
            plan = stored_plan(settings.state)
    if plan is None:
        return settings
    last = _last_code(settings.state)
    recalled = {}
    if settings.model is None and plan.model == CUSTOM:
        recalled["model"] = last.model
    if settings.task is None and plan.task.kind == CUSTOM:
        recalled["task"] = last.task
    names_nothing = settings.model is None and settings.data is None
    takes_step = model_of(plan.model).library != "sklearn"
    if takes_step and (names_nothing or "model" in recalled):
        recalled["train"] = settings.train or last.train
        recalled["evaluate"] = settings.evaluate or last.evaluate
    return settings.model_copy(update=recalled)


def _last_code(state: Path) -> Remembered:
    """Return what a state remembers of code. Only its owner's own starts have written that: no
    plan, member or model to start from chooses what is imported."""
    try:
        return Remembered.of(state)
    except StateError:  # a start that names everything replaces a damaged file
        return Remembered()


def _import_path(text: str | None) -> str | None:
    """Return the text of some code, if another program can import it by that."""
    return None if text is None or text.startswith((HELD, "__main__:", HUB)) else text


def remember_data(settings: PeerSettings, plan: Plan) -> PeerSettings:
    """Return what `with_last_data` does, and store that. Raises UserError or StateError."""
    _recall_table(settings.state)
    used = with_last_data(settings, plan)
    if omitted := used.sources.omitted:
        log.info(
            "%s stays omitted, as at an earlier start; %s lifts that",
            shown(omitted),
            option("keep", "COLUMN"),
        )
    if used.data != settings.data:
        log.info("reading the data of the last start, %s", used.data)
    for part in ("model", "task", "train", "evaluate", "flower", "run_config", "node_config"):
        if getattr(used, part) != getattr(settings, part):
            log.info("%s is that of the last start, %s", flag(part), getattr(used, part))
    if used.data is not None or (used.state / REMEMBERED).exists():
        remember_sources(used)  # code alone is worth a file only once it has passed its trial
    return used


def remember_sources(used: PeerSettings) -> None:
    """Store the data and the code of a start. Raises UserError or StateError."""
    last = _last_code(used.state)
    app = used.sources.flower
    now = Remembered(
        data=used.data and absolute_spec(used.data),
        dealt=used.dealt,
        # A plan that needs neither may be changed back.
        model=_import_path(used.model or last.model),
        task=_import_path(used.task or last.task),
        train=_import_path(used.train),
        evaluate=_import_path(used.evaluate),
        flower=app.stored if app is not None and app.is_importable else None,
        omitted=used.sources.omitted,
    )
    now.keep(used.state)


def _recall_table(state: Path) -> None:
    """Let a state know the table of its model, and no table if it has no model."""
    if not holds_model(state):
        KnownTable().keep(state)
    elif KnownTable.stored(state) == KnownTable():  # only a reading with a size stores one
        with suppress(StateError):
            KnownTable(data=Remembered.of(state).data).keep(state)


def spare_of(settings: PeerSettings) -> Path | None:
    """Return the `spare_folder` of a device's own data; None for any other peer.

    Without a ticket it goes by the device's id, which an old copy of its state has, too. Raises
    UserError or StateError.
    """
    from peer.data.sources.registry import parse_spec

    settings = with_last_data(settings, None)
    if settings.data is None or settings.dealt or not has_own_rows(settings):
        return None
    if not settings.is_invited:
        has_id = (settings.state / IDENTITY).exists()
        return spare_folder(Identity.load(settings.state / IDENTITY).peer, ()) if has_id else None
    request = parse_spec(settings.data, ClassPlan())[1]
    part = " ".join(request.options.get(key, "") for key in ("sheet", "shard"))
    # A program's object has no path, so the copy is found by that of the state.
    # `peer.runtime.owner.inheritance` fills it from the copies of other states.
    paths = (str(settings.state),) if settings.data.startswith(HELD) else request.parts
    federation = federation_of(settings)
    return spare_folder(federation, paths, part) if federation else None


def federation_of(settings: PeerSettings) -> str | None:
    """Return the id of the node that has invited a device. Raises UserError or StateError."""
    from peer.storage.admission import Admission

    if (admission := Admission.of(settings.state)) is not None:
        return admission.node.peer
    ticket = settings.given_ticket()
    return ticket.node if ticket else None


def has_own_rows(settings: PeerSettings) -> bool:
    """Tell whether the settings name other data than a built-in set, which is public."""
    return settings.data is not None and split_spec(settings.data)[1] not in DATA_SETS


def absolute_spec(spec: str) -> str:
    """Return a spec that names the same files from any working directory. Raises UserError."""
    from peer.data.sources.registry import SOURCES, parse_spec

    request = parse_spec(spec, ClassPlan())[1]
    source, _, argument = request.text.partition(":")
    if source not in SOURCES or not argument:  # a function, or a built-in data set
        return spec
    files = "|".join(encoded(str(Path(part).absolute())) for part in request.parts)
    options = [own for own in spec.partition("#")[2].split("&") if own]
    if (words := request.options.get("vocabulary")) is not None:
        options = [own for own in options if not own.startswith("vocabulary=")]
        options.append(f"vocabulary={encoded(str(Path(words).absolute()))}")
    return f"{source}:{files}" + "#" * bool(options) + "&".join(options)
