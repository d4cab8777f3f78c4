"""What a federation agrees on. This folder imports neither torch nor numpy."""

from peer.plan.plan import Plan

__all__ = ["Plan"]
