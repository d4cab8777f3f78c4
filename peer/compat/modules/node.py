"""`peer.node` of release f270cb2."""

from peer.runtime.node import LearnerFactory, Peer

__all__ = ["LearnerFactory", "Peer"]
