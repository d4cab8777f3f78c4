"""Models with frozen parameters before version 4 of the state, whose vector held those, too.

Such a run goes on in that layout. A converted checkpoint would not fit the others' models, a
coordinator's tree or its permutation, and rounding on the wire may have changed the frozen values.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol, runtime_checkable

from peer.learning.learner import Learner, digest
from peer.learning.trial import other_model

if TYPE_CHECKING:
    from peer.storage.checkpoint import Checkpoint

HINT = "if an earlier release began this federation, add --share-frozen"
"""For a new peer with frozen tensors that the others refuse."""


@runtime_checkable
class _CanShare(Protocol):
    def share_frozen(self) -> None: ...


def follow_layout(
    learner: Learner,
    checkpoint: Checkpoint | None,
    *,
    asked: bool = False,
    model_digest: str | None = None,
) -> None:
    """Put the frozen tensors of an unused learner into its vector, if they are in that of the
    checkpoint; without one, if that is `asked` for, or the plan's `model_digest` is of that layout.

    Raises UserError when that digest is of neither layout.
    """
    if not learner.manifest.frozen or not isinstance(learner, _CanShare):
        return
    if asked if checkpoint is None else not checkpoint.frozen:
        learner.share_frozen()
    elif checkpoint is None and model_digest not in (None, own := digest(learner)):
        learner.share_frozen()
        if model_digest not in (digest(learner), learner.manifest.digest(learner.initial())):
            raise other_model(own, model_digest)
