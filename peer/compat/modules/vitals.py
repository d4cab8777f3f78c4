"""`peer.vitals` of release f270cb2."""

from peer.runtime.health import Health as Vitals
from peer.runtime.health import report_health

__all__ = ["Vitals", "report_health"]
