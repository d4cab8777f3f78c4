"""The rows of a run, the headline metric, the verdict, and how they read.

The verdict's interval is made by `_weighted` in `difference.py`.
"""

from peer.metrics.rows import METRICS, MetricRow, TopologyRow, metric

__all__ = ["METRICS", "MetricRow", "TopologyRow", "metric"]
