"""The generators that a DataLoader has of its own, beside the global ones that panmesh seeds."""

from peer.compute.seeding import generators_left

__all__ = ["generators_left"]
