"""The last usable models of a device, and the one that its owner has pinned.

Each is a folder `kept/N` of hard links, which reads like a state and appears whole or not at all.
The numbers rise, and none is used twice. The device alone adds and removes folders, and the owner's
command alone writes the pin. A lock on `kept` lets no model be removed while it is being pinned.
"""

from __future__ import annotations

import logging
import shutil
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

from peer.base.files.atomic import write_atomically
from peer.base.files.checksummed import Checksummed
from peer.errors import StateError, UserError
from peer.metrics.headline import headline_of
from peer.metrics.rows import MetricRow, TopologyRow
from peer.storage import run_directory as run
from peer.storage.checkpoint import USABLE, Header, header_of, usable_checkpoint, usable_file
from peer.storage.module_files import Layout
from peer.storage.originals import copy_whole
from peer.storage.remembered import REMEMBERED
from peer.storage.runs.rows import RowReader
from peer.storage.state import CARD_COPY, MODEL_CARD, NOTES, SIDES
from peer.storage.sums import HELD
from peer.system.files import move, remove, sync_directory
from peer.system.locks import locked_directory

log = logging.getLogger(__name__)

KEPT: Final = "kept"
PIN: Final = "pin.json"
MOST_KEPT: Final = 5
"""So many of the newest models stay, beside the pinned one and the last one of another plan."""
_BESIDE_WEIGHTS: Final = (
    MODEL_CARD, CARD_COPY, SIDES, NOTES, REMEMBERED, HELD, run.PLAN, run.METRICS, run.TOPOLOGY,
)  # fmt: skip
_PIN_HINT: Final = "peer rollback pins another model, or lifts the pin with --lift"


class _Pin(Checksummed):
    number: int


class KeptModel(NamedTuple):
    """What an owner chooses a model by. Of a damaged model, only the number is known."""

    number: int
    """What `peer rollback` takes to pin it."""
    generation: int | None = None
    """The plan's generation."""
    round: int | None = None
    """The round in which it was made."""
    time: float | None = None
    """When it was made, in Unix seconds."""
    metric: str | None = None
    """The plan's main metric."""
    score: float | None = None
    """That metric on the test samples of that time."""
    has_other_code: bool = False
    """Set if the device last started with code that computes other outputs."""


def kept_models(state: Path) -> list[Path]:
    """Return the folders of the kept models, the newest last."""
    return run.numbered_folders(state / KEPT)


def keep_model(state: Path, source: Path) -> None:
    """Add the usable model of the folder `source`, unless it is kept already, and remove old ones.

    The caller holds the state. Raises StateError.
    """
    weights = usable_file(source)
    older = kept_models(state)
    if weights is None or header_of(weights) in (header_of(own / USABLE) for own in older):
        return
    target = state / KEPT / str(int(older[-1].name) + 1 if older else 1)
    try:
        target.parent.mkdir(0o700, exist_ok=True)
        files = (weights.name, *_BESIDE_WEIGHTS)
        copy_whole(source, files, target, linked=files, renamed={weights.name: USABLE})
        _remove_old(state)
    except OSError as error:
        raise StateError(f"cannot keep the model in {target}: {error.strerror}") from None


def _remove_old(state: Path) -> None:
    with ExitStack() as held:
        try:
            held.enter_context(locked_directory(state / KEPT, wait=False))
            pinned = _pinned_folder(state)
        except BlockingIOError:
            return  # a model is being pinned, and the next renewal makes up for this
        except StateError as error:
            log.warning("%s, so no old model is removed; %s", error.message, error.hint)
            return
        folders = kept_models(state)
        plans = {own: header.plan for own in folders if (header := header_of(own / USABLE))}
        before_change = [own for own, plan in plans.items() if plan != plans.get(folders[-1])]
        for folder in folders[:-MOST_KEPT]:
            if folder not in (pinned, *before_change[-1:]):
                # A half removed model must not have a number.
                move(folder, folder.with_name(f".{folder.name}.old"))
    for folder in list((state / KEPT).glob(".*.old")):
        shutil.rmtree(folder, ignore_errors=True)


def _pinned_folder(state: Path) -> Path | None:
    try:
        return state / KEPT / str(_Pin.load(state / PIN).number)
    except FileNotFoundError:
        return None
    except StateError as error:
        error.hint = error.hint or _PIN_HINT
        raise


def pinned_model(state: Path) -> Path | None:
    """Return the folder of the pinned model, and None without a pin.

    Raises StateError if the pin is damaged or its model is gone. The newest model must not answer
    then, because the owner has turned it down.
    """
    folder = _pinned_folder(state) if (state / PIN).exists() else None
    if folder is not None and not (folder / USABLE).exists():
        raise StateError(f"the pinned model {folder} is gone", _PIN_HINT)
    return folder


def pin_notice(folder: Path) -> str:
    """Return what a person must know when the model in this folder is pinned."""
    return (
        f"model {folder.name} is pinned, so newer ones are not used; peer rollback --lift ends that"
    )


def pin_model(state: Path, number: int) -> None:
    """Make a kept model the one in use. The device may be running.

    Raises UserError if there is no such model, StateError if it is damaged, and OSError.
    """
    folder = state / KEPT / str(number)
    absent = UserError(f"{state} keeps no model {number}", "peer rollback lists those that it has")
    if folder not in kept_models(state):
        raise absent
    with locked_directory(state / KEPT):
        if (checkpoint := usable_checkpoint(folder)) is None:
            raise absent
        # The logs are links to the device's, and a report must not tell of later rounds.
        for name, rows in (
            (run.METRICS, RowReader(folder / run.METRICS, MetricRow).poll()),
            (run.TOPOLOGY, RowReader(folder / run.TOPOLOGY, TopologyRow).poll()),
        ):
            lines = [f"{row.model_dump_json()}\n" for row in rows if row.t <= checkpoint.t]
            write_atomically(folder / name, "".join(lines))
        _Pin(number=number).write(state / PIN)


def lift_pin(state: Path) -> None:
    """Let the newest model be used again. Raises OSError."""
    remove(state / PIN)
    sync_directory(state)


def describe_model(folder: Path) -> KeptModel:
    """Return the facts of a kept model, without reading its weights."""
    number = int(folder.name)
    if (header := header_of(folder / USABLE)) is None:
        return KeptModel(number)
    try:
        plan = run.read_plan(folder)
        written = (folder / USABLE).stat().st_mtime
    except (UserError, OSError):
        return KeptModel(number)
    headline = headline_of(plan)
    rows = {row.t: row for row in RowReader(folder / run.METRICS, MetricRow).poll()}
    model = KeptModel(number, plan.generation, header.t, written, headline.name)
    if (row := rows.get(header.t)) is not None:
        model = model._replace(time=row.time or written, score=headline.of(row))
    return model._replace(has_other_code=_has_other_code(header, folder.parent.parent))


def _has_other_code(kept: Header, state: Path) -> bool:
    """Tell whether a kept model's code is not that of the device's last start. It imports none."""
    layout = Layout.stored(state)
    if layout is None or layout.code is None or kept.probes is None:
        return False
    own = kept.probes.of_code
    return own.layout != layout.code.layout or own.differs_from(layout.code)
