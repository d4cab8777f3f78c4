"""A live peer's data set: read, encoded as its stored model or the federation says, and split as
at its last start."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from peer.data_plan import Encoding
from peer.errors import StateError
from peer.learning.datasets.dataset import Dataset
from peer.learning.datasets.sides import Sides, keep_sides
from peer.learning.encoding.summary import Summary
from peer.learning.learner import ModelCard
from peer.plan import Plan
from peer.runtime.settings import PeerSettings
from peer.storage.state import CARD_COPY, MODEL_CARD, Checkpoint, StateDirectory

if TYPE_CHECKING:
    from peer.learning.datasets.local_data import LocalData

log = logging.getLogger(__name__)


class DataSource:
    """Call `read`, then `encode` if there is a summary, then `take`. All raise UserError."""

    def __init__(self, plan: Plan, settings: PeerSettings, state: StateDirectory) -> None:
        self.is_own = settings.data is not None and not settings.dealt
        self.dataset: Dataset | None = None
        self._plan, self._settings, self._state = plan, settings, state
        self._local: LocalData | None = None
        self._encoded_by: Encoding | None = None
        self._sides: Sides | None = None

    def read(self, index: int, checkpoint: Checkpoint | None) -> Summary | None:
        """Read the data, and return their summary if the peers must agree on an encoding.

        Raises StateError when the encoding of the checkpoint's model is lost.
        """
        from peer.learning.build import check_model
        from peer.learning.datasets.loading import read_data
        from peer.learning.training.tasks import task_for

        plan, settings = self._plan, self._settings
        check_model(plan, settings.model)
        targets = task_for(plan, settings.task).targets
        card = None if checkpoint is None else self._stored_card(checkpoint)
        spec = settings.data or plan.data
        bound = card and (card.encoding or card.schema.standardised or card.schema.features)
        if spec == "own" or not (self.is_own or bound):
            return None  # `prepare` loads them, once for all peers of the process
        local = read_data(spec, plan, targets, dealt=not self.is_own, index=index, card=card)
        if (summary := local.summary()) is None:
            self.dataset = local.dataset()
            self._sides = None if checkpoint is None else self._state.sides()
        elif checkpoint is None:
            self._local = local
        else:
            raise StateError(
                f"the encoding of the model in {self._state.path} is lost: neither {MODEL_CARD} "
                f"nor {CARD_COPY} can be read",
                f"restore {MODEL_CARD}, or copy it from another peer of this federation",
            )
        return summary

    def encode(self, encoding: Encoding | None) -> None:
        """Encode the data; None reads them as earlier releases do."""
        assert self._local is not None
        if encoding is None:
            self.dataset = self._local.dataset_as_before()
        elif encoding != self._encoded_by:
            self.dataset = self._local.dataset(encoding)
        self._encoded_by = encoding

    def take(self) -> tuple[Dataset | None, Sides | None]:
        """Return the data set, None where `prepare` loads it, and the sides to store."""
        dataset, self.dataset, self._local = self.dataset, None, None
        if dataset is None or not self.is_own:
            return dataset, None
        return keep_sides(dataset, self._sides)

    def _stored_card(self, checkpoint: Checkpoint) -> ModelCard | None:
        """Return the card of a checkpoint's model; None where its encoding is lost."""
        card, schema = self._state.card(), checkpoint.schema
        if card is not None or schema is None or schema.encoding is not None:
            return card
        if schema.standardised:
            log.warning(
                "%s is lost: the scale is computed again, and is the model's only if the data "
                "have not changed",
                self._state.path / MODEL_CARD,
            )
        return ModelCard(self._plan.model, self._settings.model, self._plan.seed, schema)
