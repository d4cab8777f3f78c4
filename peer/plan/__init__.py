"""What a federation agrees on. This folder imports neither torch nor numpy."""

from peer.plan.plan import Plan
from peer.plan.tables.matching import CentralPlan, CflPlan, MatchingPlan
from peer.plan.tables.network import NetworkPlan
from peer.plan.tables.partition import PartitionPlan
from peer.plan.tables.protection import DefencePlan, PrivacyPlan
from peer.plan.tables.training import FinalPlan, TrainingPlan

__all__ = [
    "CentralPlan", "CflPlan", "DefencePlan", "FinalPlan", "MatchingPlan", "NetworkPlan",
    "PartitionPlan", "Plan", "PrivacyPlan", "TrainingPlan",
]  # fmt: skip
