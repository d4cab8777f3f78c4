"""Which keys of training and of waiting can be adjusted while a federation keeps its models.

An adjusted plan holds the new values, so that all code, and every floor, goes by them. It also
remembers the values that the federation was founded with, and its digest is computed from those.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final, Protocol, TypeVar

from peer.plan.fitted_keys import in_words
from peer.plan.tables.common import PlanTable
from peer.plan.tables.protection import PrivacyPlan
from peer.plan.tables.training import LEAST_IN_ROUND, TrainingPlan

Table = TypeVar("Table", bound=PlanTable)

OF_OPTIMISER: Final = (
    "training.optimiser",
    "training.lr",
    "training.lr_decay",
    "training.cosine",
    "training.momentum",
    "training.eps",
    "training.weight_decay",
)
OF_ROWS: Final = ("training.steps", "training.batch", "training.tailor")
"""The keys that can make a round train on only a few rows."""
_OF_STEPS: Final = (*OF_ROWS, "training.epochs", "training.fine_tune")
_OF_WAITING: Final = (
    "network.staleness",
    "network.history",
    "network.request_timeout",
    "network.round_timeout",
    "network.probe_interval",
    "network.probe_timeout",
    "network.suspicion",
    "network.linger",
    "central.quorum",
)
TUNABLE: Final = (*OF_OPTIMISER, *_OF_STEPS, *_OF_WAITING)
"""The keys that can be adjusted, unless `obstacle` names a reason. Devices with different values
of them can still learn together."""

_LAYOUT: Final = "decides which tensors a model has and shares"
_PRIVACY: Final = "decides what may leave a device"
_FIXED: Final = {
    **dict.fromkeys(("model", "classes", "class_names", "lora"), _LAYOUT),
    **dict.fromkeys(("training.personal", "training.prior", "training.statistics"), _LAYOUT),
    **dict.fromkeys(("share", "epsilon", "privacy", "training.buffers"), _PRIVACY),
    **dict.fromkeys(("data", "task", "table", "encoding"), "decides what a model learns from"),
    "rounds": "can only be raised",
}
"""Why a key, or every key of a table, cannot be adjusted."""


class _Plan(Protocol):
    """What `obstacle` reads of a `Plan`, whose module imports this one."""

    @property
    def training(self) -> TrainingPlan: ...
    @property
    def privacy(self) -> PrivacyPlan: ...
    @property
    def by_sums(self) -> bool: ...
    @property
    def has_noise(self) -> bool: ...


def obstacle(key: str, founding: _Plan, wanted: _Plan) -> str:
    """Return why a key cannot go from its `founding` value to the `wanted` one; "" if it can."""
    if key not in TUNABLE:
        table = key.partition(".")[0]
        return _FIXED.get(key) or _FIXED.get(table) or "must stay as the devices began with it"
    toggled = set(founding.training.tailor) ^ set(wanted.training.tailor)
    if key == "training.tailor" and "prior" in toggled:
        return f'gains or loses "prior", as by training.prior = "auto", which {_LAYOUT}'
    if key == "training.tailor" and not toggled & {"steps", "batch"}:
        return ""
    if key in _OF_STEPS and founding.privacy.enabled:
        return "enters the count of the epsilon that [privacy] has spent"
    is_only_masked = founding.by_sums and not founding.has_noise
    if key in OF_ROWS and is_only_masked and wanted.training.may_take_few_rows:
        return f"may leave under {LEAST_IN_ROUND} rows in a round, too few for a sum to hide"
    return ""


def values_of(plan: PlanTable, keys: Iterable[str] = TUNABLE) -> dict[str, Any]:
    """Return the values of some dotted keys; None for `training.epochs` if it is not given."""
    return {key: _value_of(plan, key) for key in keys}


def _value_of(table: PlanTable, key: str) -> Any:
    name, _, inner = key.partition(".")
    if inner:
        return _value_of(getattr(table, name), inner)
    if isinstance(table, TrainingPlan) and name == "epochs" and not table.gives_epochs:
        return None
    return getattr(table, name)


def with_values(table: Table, values: Mapping[str, Any]) -> Table:
    """Return a plan or a table with other `values_of` some dotted keys. They are not validated."""
    for key, value in values.items():
        name, _, inner = key.partition(".")
        if inner:
            new = with_values(getattr(table, name), {inner: value})
            table = table.model_copy(update={name: new})
        elif value is None:
            table = table.model_copy(update={name: type(table).model_fields[name].default})
            table.model_fields_set.discard(name)
        else:
            table = table.model_copy(update={name: value})
    return table


def changed_keys(before: PlanTable, after: PlanTable) -> list[str]:
    """Return the dotted keys in which two plans differ."""
    changed = []
    for name in type(before).model_fields:
        value, other = _value_of(before, name), _value_of(after, name)
        if isinstance(value, PlanTable) and isinstance(other, PlanTable):
            changed += [f"{name}.{key}" for key in changed_keys(value, other)]
        elif value != other:
            changed.append(name)
    return changed


def changes_text(before: PlanTable, after: PlanTable) -> str:
    """Return the keys that an operator has changed, with both values where those are short."""
    old, new = _as_written(before), _as_written(after)
    # A key can turn from "auto" into the very number that it started from.
    keys = dict.fromkeys([*changed_keys(before, after), *old])
    parts = []
    for key in keys:
        if key in old and old[key] != new[key]:
            parts.append(f"{key} from {_shown(old[key])} to {_shown(new[key])}")
        elif key not in (*old, "devices", "generation"):
            parts.append(key)
    return ", ".join(parts)


def _as_written(plan: PlanTable) -> dict[str, Any]:
    """Return the values of the keys that can be adjusted, with "auto" where they are fitted."""
    values = values_of(plan, (*TUNABLE, "pace")) | {"training.tailor": ()}
    words = in_words(vars(_value_of(plan, "training")))
    return {key: words.get(key.removeprefix("training."), value) for key, value in values.items()}


def _shown(value: object) -> str:
    if isinstance(value, tuple | list):
        return f"[{', '.join(value)}]"
    return f"{value:g}" if isinstance(value, float) else str(value).lower()
