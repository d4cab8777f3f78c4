"""What the classes of a device's last model mean for the agreement after a change."""

from __future__ import annotations

from pathlib import Path

from peer.data.dataset.classes import class_numbers, without_spares
from peer.data.encoding.summary import Summary
from peer.data.loading.fixed_head import room_in_module
from peer.data.loading.reading import Reading
from peer.plan import Plan
from peer.storage.generations import earlier_models, stored_plan
from peer.storage.state import stored_card


def last_classes(state: Path, plan: Plan) -> tuple[str, ...]:
    """Return the labels of the model from before the change, if it had the same label and task."""
    earlier = earlier_models(state)
    card = stored_card(earlier[-1]) if earlier else None
    before = stored_plan(earlier[-1]) if card else None
    if card is None or before is None or (before.table, before.task) != (plan.table, plan.task):
        return ()
    if card.encoding is not None:
        return card.encoding.classes
    return tuple(without_spares(card.schema.class_names or class_numbers(card.schema.classes)))


def within_head(summary: Summary, reading: Reading, state: Path) -> Summary:
    """Return a summary without the new classes that the module has no outputs for.

    An agreement on an encoding takes every class that is named, so no device could follow it.
    """
    last = last_classes(state, reading.plan)
    new = [name for name in summary.classes if name not in last]
    card = stored_card(earlier_models(state)[-1]) if last and new else None
    if card is None or len(last) > card.schema.classes or reading.plan.table.positive:
        return summary
    room = room_in_module(reading, card.schema.shape, len(last) + len(new))
    if room < len(last) or len(new) == len(summary.classes):  # these are other classes altogether
        return summary
    beyond = new[room - len(last) :]
    kept = tuple(name for name in summary.classes if name not in beyond)
    return summary.model_copy(update={"classes": kept})


def for_rollout(summary: Summary, last: tuple[str, ...], plan: Plan) -> Summary:
    """Return a summary that begins with the `last` classes, while a new module is rolled out.

    Only the first devices with that module agree then, and the others' classes must not be lost.
    """
    if plan.module is None or set(summary.classes).isdisjoint(last):
        return summary
    return summary.model_copy(update={"classes": tuple(dict.fromkeys((*last, *summary.classes)))})
