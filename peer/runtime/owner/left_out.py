"""Notes the classes and columns in which a site's data and the federation's encoding differ.

The names of a notice reach the operator. So a notice has only names that this device would put into
its summary after `bootstrap change`, without asking its owner first.
"""

from __future__ import annotations

from pathlib import Path

from peer.base.condition import Cause, Condition
from peer.base.names import shown
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.use import Use
from peer.data.loading.local_data import LocalData
from peer.plan.tables.data import Encoding
from peer.runtime.owner.floors import Floors
from peer.storage.owner.consent import Consent


def note_left_out(condition: Condition, data: LocalData, dataset: Dataset, state: Path) -> None:
    """Note or clear the three causes, for the `data` of a state and the `dataset` made of them."""
    plan = data.plan
    floors = Floors.stored(state)
    is_planned = plan.has_noise or plan.encoding != Encoding() or plan.start is not None
    tells = not (is_planned or floors.members)
    agreed = None if floors == Floors() else Consent.stored(state).agreed or Use()
    data.disclosure.note_columns(condition, dataset, agreed, tells=tells)
    unknown = data.unknown_classes(dataset)
    if unknown is None:
        condition.clear(Cause.CLASSES_LEFT_OUT)
        return
    names: tuple[str, ...] = ()
    if tells and plan.class_names is None and (agreed is None or agreed.names_classes):
        # A class of one row is that row's value, and is in no summary.
        names = tuple(name for name, rows in unknown.counts.items() if rows > 1)
    text = f"the federation's models lack this site's class {shown([*unknown.counts])}"
    if unknown.remedy:
        text += f"; {unknown.remedy}"
    condition.note(Cause.CLASSES_LEFT_OUT, text, names=names, needs_outputs=unknown.needs_outputs)
