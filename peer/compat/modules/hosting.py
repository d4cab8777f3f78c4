"""`peer.hosting` of release f270cb2."""

from peer.runtime.runner import host, run

__all__ = ["host", "run"]
