"""`peer.surroundings` of release f270cb2."""

from peer.rounds.hooks import Forge
from peer.rounds.hooks import Hooks as Surroundings

__all__ = ["Forge", "Surroundings"]
