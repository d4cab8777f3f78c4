"""Keeps the inputs of a study that release 5db6c07 began.

That release trained on identifiers and unscaled numbers. Further runs in its folder must, too:
else a difference between two methods would be one between their inputs.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from peer.learning.datasets.loading import read_data
from peer.learning.datasets.spec import encoded
from peer.learning.datasets.tabular.table_data import TableData
from peer.logs import warn_once
from peer.storage.run_directory import SUMMARY, read_json, read_plan
from simulations.running.run import ComputeOptions


def with_earlier_inputs(compute: ComputeOptions, cells: Path) -> ComputeOptions:
    """Return the options that give new runs the inputs of the finished runs in `cells`.

    Warns where they differ from `compute`. Raises UserError for data that cannot be read.
    """
    if (spec := compute.data) is None:
        return compute
    summaries = sorted(cells.glob(f"*-{compute.inputs_digest}*/{SUMMARY}"))
    # Every later release names the metric.
    earlier = next((file for file in summaries if "metric" not in read_json(file)), None)
    if earlier is None:
        return compute
    data = read_data(spec, read_plan(earlier.parent), dealt=True)
    if not isinstance(data, TableData):
        return compute
    options = []
    if identifiers := sorted(data.sites[0].identifiers):
        options.append(f"keep={'|'.join(map(encoded, identifiers))}")
    if data.standardise is None and (identifiers or data.summaries[0].far):
        options.append("standardise=no")
    if not options:
        return compute
    added = "&".join(options)
    warn_once(
        f"{cells.parent} has runs of an earlier release; new runs get the same inputs (#{added}). "
        "Another --out reads the table by today's rules"
    )
    return replace(compute, data=f"{spec}{'&' if '#' in spec else '#'}{added}")
