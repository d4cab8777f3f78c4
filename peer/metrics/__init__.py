"""The rows of a run, the headline metric, the verdict, and how they read."""

from peer.metrics.rows import METRICS, MetricRow, TopologyRow, metric

__all__ = ["METRICS", "MetricRow", "TopologyRow", "metric"]
