"""Holds a stored model's probes against the module code that is installed now."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast

from peer.base.code_probe import CodeProbe
from peer.base.logs import warn_once
from peer.data.dataset.card import ModelCard
from peer.errors import OtherCodeError
from peer.learning.learner import ATTRIBUTES, Learner, Vector, innermost, local_state, restore
from peer.learning.personal import PartlyPersonal
from peer.storage.checkpoint import Checkpoint
from peer.storage.module_files import CodeAtUpgrade

if TYPE_CHECKING:
    from peer.learning.training.code_probes import Prober

_MARK: Final = "probe"
_OTHER_OUTPUTS: Final = "gives other outputs for the same input and weights"


def prober_of(learner: Learner, card: ModelCard) -> Prober:
    """Return the prober of a learner that was built from the card of a user's module."""
    from peer.learning.training.code_probes import Prober
    from peer.learning.training.torch_learner import TorchLearner

    whole = innermost(learner)
    assert isinstance(whole, TorchLearner)
    return Prober(whole, card)


def probe_of_model(
    learner: Learner, card: ModelCard, model: Vector, like: CodeProbe | None = None
) -> CodeProbe | None:
    """Return the probe of the learner's `model` [e], for the input of the probe `like` if one is
    given. Returns None for a built-in or an opaque model, and for a module that takes no made-up
    input."""
    if card.factory is None or card.is_opaque:
        return None
    if isinstance(learner, PartlyPersonal):
        model = learner.joined(model)
    prober = prober_of(learner, card)
    return prober.first_probe(model) if like is None else prober.probe(model, like.input)


def needed_attributes(
    learner: Learner, card: ModelCard, model: Vector, names: list[str]
) -> list[str]:
    """Return the `names` of attributes that a step has set on a module with weights `model` [e].

    There are none if the module's probe is the same without them, as with a mere counter.
    """
    whole = cast(Learner, innermost(learner))
    state = local_state(whole)
    probe = probe_of_model(learner, card, model) if names else None
    if probe is None or not any(probe.answers):
        return names
    try:
        restore(whole, {name: own for name, own in state.items() if name != ATTRIBUTES})
        without = probe_of_model(learner, card, model, probe)
    finally:
        restore(whole, state)
    return [] if without is not None and without.is_like(probe) else names


def probe_of_code(unused: Learner, card: ModelCard, like: CodeProbe) -> CodeProbe:
    """Return the probe that a learner fresh from `rebuild` has with made-up weights."""
    prober = prober_of(unused, card)
    return prober.probe(prober.made_up_weights(), like.input)


def check_same_code(stored: CodeProbe, present: CodeProbe | None, source: Path | str) -> None:
    """Raise OtherCodeError unless the model of a `source` still has its `stored` probe."""
    if present is None or present.is_like(stored):
        return
    if any(present.answers):
        raise _other_code(source, _OTHER_OUTPUTS)
    raise _other_code(
        source, "raises an error for made-up inputs that the other took, so it cannot be checked"
    )


def _other_code(source: Path | str, evidence: str) -> OtherCodeError:
    hint = "use the code that it was trained with"
    if isinstance(source, Path) and source.is_dir():
        hint += "; or lift any pin, and start the peer and any server again with the new code"
    return OtherCodeError(
        f"the model of {source} was trained with other code: this module {evidence}", hint
    )


def check_model(
    learner: Learner, card: ModelCard, model: Vector, stored: CodeProbe | None, source: Path | str
) -> None:
    """Raise OtherCodeError unless `model` [e] gives the outputs of its `stored` probe, if any. An
    opaque learner has its own record of answers. Raises ValueError if that is damaged."""
    if card.is_opaque:
        from peer.learning.measured.build import opaque_module
        from peer.learning.opaque.answers import has_other_answers

        if has_other_answers(local_state(learner), partial(opaque_module, card)):
            raise _other_code(source, _OTHER_OUTPUTS)
    if stored is not None:
        check_same_code(stored, probe_of_model(learner, card, model, stored), source)


def probe_of_unused(
    unused: Learner, card: ModelCard, checkpoint: Checkpoint, folder: Path
) -> CodeProbe | None:
    """Return the present `probe_of_code`, if the checkpoint of a `folder` has no better probe.

    One without any probe gets a warning if the code has changed since the state's upgrade. The code
    of that time need not be the model's, so this is no reason to refuse it.
    """
    if card.is_opaque:
        return None
    if (probes := checkpoint.probes) is not None:
        return probe_of_code(unused, card, probes.of_code) if probes.of_model is None else None
    at_upgrade = None if card.factory is None else CodeAtUpgrade.around(folder)
    if at_upgrade is not None and probe_of_code(unused, card, at_upgrade).differs_from(at_upgrade):
        warn_once(
            f"the module's code has changed since panmesh was upgraded, and the model of {folder} "
            "is older; its answers are wrong unless it was trained with the present code"
        )
    return None


def marks_of(probe: CodeProbe | None) -> dict[str, str]:
    """Return a probe as metadata of an export."""
    return {} if probe is None else {_MARK: probe.model_dump_json()}


def probe_in(marks: Mapping[str, str]) -> CodeProbe | None:
    """Return the probe of `marks_of`, if an export has one. Raises ValueError."""
    return CodeProbe.model_validate_json(marks[_MARK]) if _MARK in marks else None
