"""All that a peer carries from one round to the next."""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass, field
from typing import Any

from peer.learning.learner import LocalState, Vector


@dataclass
class PeerState:
    """A peer after round `t`, as a checkpoint and the virtual network save it.

    `model` is w^t [e]; `own` [e] the last model that it trained itself, the same array where there
    is no other. `matcher` and `local` are the states of matcher and learner. `previous` is w^{t-1}
    [e], where outer momentum needs it; `personal` [e] what it exports instead of w^t, if anything.
    """

    t: int
    model: Vector
    own: Vector
    matcher: dict[str, Any]
    _: KW_ONLY
    local: LocalState = field(default_factory=dict)
    previous: Vector | None = None
    personal: Vector | None = None

    @property
    def exported(self) -> Vector:
        """The model [e] that is the peer's result."""
        return self.model if self.personal is None else self.personal
