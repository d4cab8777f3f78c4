"""Gives the checkpoints of one start the probes of its module: see `peer.base.code_probe`."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from peer.base.code_probe import CodeProbe, Probes
from peer.base.logs import warn_once
from peer.compute.surroundings import plain_torch
from peer.data.dataset.card import ModelCard
from peer.errors import StateError, UserError
from peer.export.code_check import probe_of_code, probe_of_model, prober_of
from peer.learning.blend.progress import without_own_networks
from peer.learning.learner import Learner
from peer.storage.checkpoint import Checkpoint
from peer.storage.module_files import CodeAtUpgrade

log = logging.getLogger(__name__)

_MOST_VALUES: Final = 1 << 22
"""[choice] A larger module is not built again at each renewal, so it has no `of_model`."""


def can_be_probed(card: ModelCard) -> bool:
    """Tell whether a card is that of a user's module which panmesh may call."""
    return card.factory is not None and not card.is_opaque


class ProbeMaker:
    """Makes the probes of the user's module that a `card` describes.

    It builds a module for each, as a load does. That of the rounds may be on a GPU, or have
    attributes from its training.

    Attributes:
        of_code: see `Probes`; None if the module takes no made-up input.
    """

    def __init__(self, card: ModelCard) -> None:
        self._card = card
        self.of_code: CodeProbe | None = None
        self._is_large = False
        with suppress(UserError), self._new_learner() as learner:
            prober = prober_of(learner, card)
            self.of_code = prober.first_probe(prober.made_up_weights())
            frozen = sum(entry.size for entry in learner.manifest.frozen)
            self._is_large = learner.manifest.size + frozen > _MOST_VALUES
        if self.of_code is None:
            warn_once(
                "the module takes no made-up input, so its models cannot tell when its code has "
                "changed; keep each model with the code that it was trained with"
            )

    @contextmanager
    def _new_learner(self) -> Iterator[Learner]:
        import torch

        from peer.learning.build import rebuild

        threads = torch.get_num_threads()  # a new learner sets its own
        try:
            with plain_torch():
                yield rebuild(self._card)
        finally:
            torch.set_num_threads(threads)

    def with_probes(self, checkpoint: Checkpoint, *, is_usable: bool) -> Checkpoint:
        """Return a checkpoint that this code has made, with its probes."""
        if self.of_code is None:
            return checkpoint
        of_model = None
        if is_usable and not self._is_large:
            try:
                of_model = self._probe_of_model(checkpoint, self.of_code)
            except (UserError, StateError) as error:  # the factory's files may be gone by now
                log.debug("the model gets only the probe of its code: %s", error)
        return replace(checkpoint, probes=Probes(of_code=self.of_code, of_model=of_model))

    def _probe_of_model(self, checkpoint: Checkpoint, of_code: CodeProbe) -> CodeProbe | None:
        from peer.export.loading import with_weights_of

        card = self._card
        with self._new_learner() as unused:
            # A factory that reads a file of settings may already make the next rollout's module.
            if not probe_of_code(unused, card, of_code).is_like(of_code):
                return None
            learner, _ = with_weights_of(checkpoint, unused, Path())
            probe = probe_of_model(learner, card, checkpoint.exported, of_code)
        return probe if probe is not None and any(probe.answers) else None

    def resumed(self, checkpoint: Checkpoint, state: Path, *, is_new_code: bool) -> Checkpoint:
        """Return the checkpoint of a `state` that this code goes on from. Raises StateError.

        `is_new_code`: the usable model has shown that already.
        """
        if self.of_code is not None and checkpoint.probes is None:
            CodeAtUpgrade(probe=self.of_code).keep_first(state)
        if not is_new_code and not self._differs_from(checkpoint.probes, state):
            return checkpoint
        warn_once(
            f"the module's code has changed since round {checkpoint.t}: it gives other outputs for "
            "the same weights. Any further rounds train these weights with the new code"
        )
        # Else the blend would fall back on the old code's weights, and the verdict beat them.
        return replace(checkpoint, local=without_own_networks(checkpoint.local))

    def _differs_from(self, probes: Probes | None, state: Path) -> bool:
        before = CodeAtUpgrade.around(state) if probes is None else probes.of_code
        if before is None or self.of_code is None:
            return False
        if self.of_code.is_comparable(before):
            return self.of_code.differs_from(before)
        with self._new_learner() as unused:
            return probe_of_code(unused, self._card, before).differs_from(before)
