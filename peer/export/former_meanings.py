"""Says where a model of a user's module takes or gives other numbers than in release 0.5.0.

Nothing tells a program of that release from a later one, and neither would fail, so both are told.
"""

from __future__ import annotations

from peer.data.dataset.calling import FORMER_RULES, is_uncertain
from peer.data.dataset.card import ModelCard
from peer.wording import for_python

_WAY_BACK = for_python(
    "a model that is trained with " + FORMER_RULES + " does so again", ["version"]
)


def of_network(card: ModelCard) -> list[str]:
    """Return the warnings for whoever calls `network()`."""
    notes = of_module(card)
    if card.network_has_unit and not is_uncertain(card.calling):  # else it may answer anything
        notes.append(
            "network() answers in the label's unit, so do not scale its outputs by the label's "
            f"mean and deviation; up to release 0.5.0 it gave standardised numbers, and {_WAY_BACK}"
        )
    if card.calling is not None and card.calling.takes_only_bytes:
        notes.append(
            "network() takes bytes from 0 to 255, as it did in training; up to release 0.5.0 it "
            f"took floats from 0 to 1, and {_WAY_BACK}"
        )
    return notes


def of_module(card: ModelCard) -> list[str]:
    """Return the warnings for whoever calls `module()`, which itself refuses scaled bytes."""
    from peer.data.sources.own_module.former_inputs import keeps_channels_last

    if card.calling is None or not keeps_channels_last(card.calling):
        return []
    return [
        "the model takes its inputs with the axes that they had in training; up to release 0.5.0 "
        f"it took arrays as [samples, channels, height, width], and {_WAY_BACK}"
    ]


def of_arrays(card: ModelCard) -> list[str]:
    """Return the warnings for whoever takes the tensors, which `card.target` once applied to."""
    if not card.network_has_unit:
        return []
    from peer.data.sources.own_module.label_unit import scale_of

    assert card.calling is not None and card.label_scale is not None
    if card.calling.unit == "label":
        return []
    scale = scale_of(card.calling.unit, card.label_scale)
    return [
        f"for the label's unit, multiply the outputs of these tensors by {scale.scale} and add "
        f"{scale.centre}; card.target is the scale that network() lacks, which is 1, while up to "
        f"release 0.6.0 it applied to these tensors, and {_WAY_BACK}"
    ]
