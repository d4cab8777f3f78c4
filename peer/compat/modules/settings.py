"""`peer.settings` of release f270cb2."""

from peer.runtime.settings import PeerSettings
from peer.storage.run_directory import replica_states

__all__ = ["PeerSettings", "replica_states"]
