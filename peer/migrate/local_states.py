"""What a learner and a matcher keep beside the model, as a checkpoint stores it.

A release could store again, under its own version, a part that it had read and not changed. So a
step tells by the content whether there is anything to convert.
"""

from __future__ import annotations

import json
import math
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray
from safetensors.numpy import save

Tensors = dict[str, NDArray[Any]]

_SUMMARY: Final = "making/summary"
_BY_POSITION: Final = ("federated", "tuned-lightly", "network", "tuned-heavily", "linear", "trees")
"""The candidates that a summary of errors listed without their names, as far as it had them."""
_COIN: Final = 0.5
_FINDINGS: Final = "making/trial.findings/"
_OWN: Final = "making/own"
_ALONE: Final = "making/alone/"
_CHOSEN: Final = "making/chosen"
_NO_CONFERENCE: Final = {
    "groups": [],
    "findings": [],
    "compared_classes": False,
    "needs_updates": True,
    "updates": [],
}


def regression_to_8(state: Tensors) -> Tensors:
    """Release 0.3.0 measured a regression's errors in the federation's scale of the label. Since
    then, the unit is such that the better one of the site's estimators has an error of `_COIN`."""
    count = len(_BY_POSITION)
    if _SUMMARY not in state or state[_SUMMARY].size != 1 + count**2:
        return state
    summary = state[_SUMMARY].copy()
    least_error = summary[1:].reshape(count, count).diagonal()[-2:].min()
    if least_error > 0:
        summary[1:] *= _COIN / least_error
    return state | {_SUMMARY: summary}


def to_16(state: Tensors) -> Tensors:
    """Return a learner's local state of any release up to 0.8.0 in the layout of version 16."""
    state = dict(state)
    _name_candidates(state)
    _name_arrays_of_model_alone(state)
    _describe_trainings(state)
    _flag_choice(state)
    for name in [name for name in state if name.endswith("step/tree")]:
        _take_settings_out(state, name.removesuffix("tree"))
    return state


def matcher_to_16(state: dict[str, Any]) -> dict[str, Any]:
    """`auto` left out its newer lists, and wrote a key without a use. For tables and built-in
    models it had a second matcher, whose peers that were `left` must now pass a test."""
    if state.keys() >= {"bag", "tried", "searches", "sweeps", "alone"}:
        kept = {key: state[key] for key in ("bag", "alone")}
        state = kept | {"apart": state.get("left", []), "donors": [], "unsettled": True}
    if state.keys() >= {"bag", "apart", "donors", "unsettled"}:
        used = {key: value for key, value in state.items() if key != "loss"}
        return {"nearest": [], "refused": [], "alone": 0, "conference": _NO_CONFERENCE} | used
    return state


def _name_candidates(state: Tensors) -> None:
    """A summary had the number of rows, and then the products of the candidates `_BY_POSITION`."""
    if (summary := state.pop(_SUMMARY, None)) is None:
        return
    count = math.isqrt(summary.size - 1)
    products = summary[1:].reshape(count, count)
    state[f"{_SUMMARY}.rows"] = summary[:1].copy()
    for place, name in enumerate(_BY_POSITION[:count]):
        state[f"{_SUMMARY}/{name}"] = products[place, : place + 1].copy()


def _describe_trainings(state: Tensors) -> None:
    """Give each training alone its findings: the plan's rate, and no running mean.

    The trial of a user's module could shorten its own training's schedule. Both depend on the
    site's samples only, and so are trained anew.
    """
    if f"{_OWN}.findings" in state or "making/trial.findings" in state:
        return
    has_trial = any(name.startswith(_FINDINGS) for name in state)
    dropped = (_OWN, "making/trial") if has_trial else (f"{_OWN}.second/", f"{_OWN}.best/merit")
    for name in [name for name in state if name.startswith(dropped)]:
        del state[name]
    for name in [name for name in state if name.startswith(f"{_OWN}.best/network/")]:
        state[name.replace(".best/network/", ".best/", 1)] = state.pop(name)
    for track in (_OWN, "making/trial"):
        if (rounds := state.get(f"{track}.rounds")) is not None:
            state[f"{track}.findings"] = np.array([1, 0, rounds.item(), 0], np.float64)


def _name_arrays_of_model_alone(state: Tensors) -> None:
    """Release 0.7.0 stored a Flower app's model alone as one vector, beside that model's state."""
    if (vector := state.pop(f"{_ALONE}model", None)) is None:
        return
    state["making/own.rounds"] = state.pop(f"{_ALONE}round")
    prefix = f"{_ALONE}state/"
    names = [name for name in state if name.startswith(prefix)]
    arrays = {name.removeprefix(prefix): state.pop(name) for name in names}
    # A slot has a name, a shape, a type, and whether it is a statistic. The vector has the floats
    # that are not personal, with the statistics last.
    slots = json.loads(arrays["step/flower.layout"].tobytes())
    start = 0
    for name, shape, dtype, _ in sorted(slots, key=lambda slot: slot[3]):
        if dtype.startswith("float") and name not in arrays:
            end = start + math.prod(shape)
            arrays[name] = vector[start:end].reshape(shape)
            start = end
    state |= {f"making/own/{name}": array for name, array in arrays.items()}


def _flag_choice(state: Tensors) -> None:
    """Release 0.7.0 stored the name of the network that a Flower app's evaluation had chosen."""
    if _CHOSEN in state and state[_CHOSEN].size > 1:
        state[_CHOSEN] = np.array([state[_CHOSEN].tobytes() == b"network"], np.uint8)


def _take_settings_out(state: Tensors, prefix: str) -> None:
    """Release 0.6.0 kept the numbers and texts that a step had set on the module among the states
    of its optimisers, and `requires_grad` under a parameter's name with a slash.

    Only the next training got them, so they must not become attributes of the model that predicts.
    """
    kind, pairs = json.loads(state[f"{prefix}tree"].tobytes())
    trees = dict(pairs)
    if "/settings" not in trees:
        return
    _, settings = trees.pop("/settings")
    changes = {
        "values": {name: value for name, value in settings if not name.endswith("/")},
        "flipped": [name.removesuffix("/") for name, _ in settings if name.endswith("/")],
    }
    attributes = save({"tree": _as_json(changes)})
    state[f"{prefix}training-attributes"] = np.frombuffer(attributes, np.uint8)
    state[f"{prefix}tree"] = _as_json([kind, [*trees.items()]])


def _as_json(value: object) -> NDArray[np.uint8]:
    return np.frombuffer(json.dumps(value).encode(), np.uint8)
