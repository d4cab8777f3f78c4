"""`peer inspect`: what each column of a table becomes, and what of it would leave the device."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import tomli_w

from peer.base.names import printable, shown
from peer.data.dataset.dataset import Array
from peer.data.encoding.layout import UNSEEN, width_of
from peer.data.encoding.summary import CLIP, LEAST_ROWS, ColumnSummary, Moments, merge
from peer.data.encoding.votes import Logs
from peer.data.loading.loading import infer_task, read_data
from peer.errors import UserError
from peer.learning.task_check import task_kind
from peer.learning.training.tasks import task_for
from peer.plan import Plan
from peer.plan.catalog import OWN
from peer.plan.tables.data import ColumnEncoding, Encoding, Scale, TablePlan
from peer.storage.generations import directory_in_use
from peer.storage.state import stored_card
from peer.tables.checks.left_out import why_left_out
from peer.tables.encoding.inputs import cells_of
from peer.tables.loading.table_data import TableData
from peer.tables.sources.tables import column_of
from peer.text.console import Console
from peer.text.terminal import print, print_json
from peer.views import terminal

MOST_SHOWN = 500
"""Columns that are listed."""
_HEADINGS = {"name": "column", "becomes": "becomes", "leaves": "leaves the device"}


def inspect(spec: str, roles: TablePlan, task: str | None, *, toml: bool, as_json: bool) -> None:
    """Print the columns of a table; or its encoding as TOML; or its summary as it is sent.

    Raises UserError.
    """
    task, reason = (task, "as given") if task else infer_task(spec, roles)
    keys = {"task": {"kind": task_kind(task)}, "table": roles.model_dump(exclude_defaults=True)}
    plan = Plan.model_validate({"n": 2, "data": OWN, "adaptive": True, **keys})
    data = read_data(spec, plan, task_for(plan, task).targets)
    assert isinstance(data, TableData)
    (summary,), (site,) = data.summaries, data.sites
    encoding = merge({0: summary}, plan)
    try:
        data.dataset(encoding)  # for its notes
    except UserError:  # other sites may bring what this one lacks, such as a second class
        if toml and not as_json:
            raise
    if as_json:
        print_json(summary.model_dump_json(exclude_defaults=True))
        return
    if toml:
        _print_toml(encoding)
        return
    written = ", ".join(
        f"{key} {value}" for key, value in vars(site.table.dialect).items() if value
    )
    print(printable(f"{site.table.source}: {len(site.table):,} rows; {written}".rstrip("; "), 400))
    print(f"task: {task} ({reason})")
    rows = [dict(zip(_HEADINGS, line, strict=True)) for line in _lines(data, encoding)]
    listed = terminal.table(rows, _HEADINGS, left=_HEADINGS, box=None, pad_edge=False)
    Console(width=None if sys.stdout.isatty() else 160).print(listed)
    if (more := len(site.table.header) - MOST_SHOWN) > 0:
        print(f"and {more:,} more columns: --json lists all")
    print(
        f"{sum(map(width_of, encoding.columns)):,} inputs; {len(site.train):,} training rows, "
        f"{len(site.test):,} test rows. In a federation, all sites' summaries decide together.\n"
        f"A mean or category is sent only for {LEAST_ROWS} subjects or more, and a class for 2 "
        "or more.\n"
        "With --share sums only names leave, and with --epsilon or [privacy] no summary does."
    )


def inspect_state(state: Path, *, toml: bool) -> None:
    """Print the federation's encoding as a state's model in use has it. Raises UserError."""
    card = stored_card(directory_in_use(state, says_so=True))
    if card is None or (encoding := card.encoding) is None:
        hint = "give the --state of a device that has begun to learn, or FILE and --label"
        raise UserError(f"{state} holds no columns that a federation has agreed on", hint)
    if toml:
        _print_toml(encoding)
        return
    print("The federation's model reads these columns; numbers become (value - centre) / scale.")
    for own in encoding.columns:
        read = shown(own.categories, len(own.categories)) or _scale(own)
        read += "; also its logarithm" * (own.log is not None)
        print(f"  {printable(own.name)} ({own.kind}): {read}{'; may be absent' * own.optional}")
    label = _scale(encoding.target) if encoding.target else shown(card.schema.class_names or ())
    print(f"It predicts {shown(card.labels) or 'the label'}{f': {label}' * bool(label)}.")


def _scale(scale: Scale) -> str:
    return f"centre {scale.centre:.12g}, scale {scale.scale:g}"


def _print_toml(encoding: Encoding) -> None:
    print(tomli_w.dumps({"encoding": encoding.model_dump(exclude_defaults=True)}), end="")


def _lines(data: TableData, encoding: Encoding) -> Iterator[tuple[str, str, str]]:
    (summary,), (site,) = data.summaries, data.sites
    table = site.table
    told = {column.name: column for column in summary.columns}
    tails = {tail.name: tail for tail in summary.tails}
    places = {column.name: place for place, column in enumerate(encoding.columns)}
    cells = cells_of(table, np.concatenate([site.train, site.test]), encoding)
    labels = {column_of(table, name).name for name in data.roles.labels}
    for name in table.header[:MOST_SHOWN]:
        if name in labels:
            becomes = "the label"
            leaves = _moments(summary.target) or shown(summary.classes, 100) or "nothing"
            leaves += _of_logs(summary.log_target)
        elif name not in told:
            becomes = "left out: the index" if name in table.index else "left out: as requested"
            leaves = "nothing"
        elif name in places:
            becomes = _becomes(encoding.columns[places[name]], cells[:, places[name]])
            leaves = _leaves(told[name])
            if name in tails:
                leaves += f"; whether to clip it{_of_logs(tails[name].logs)}"
        else:
            why = why_left_out(column_of(table, name), site).partition(" (")[0]
            becomes, leaves = f"left out: {why}", _leaves(told[name])
        yield printable(name), becomes, leaves


def _becomes(column: ColumnEncoding, cells: Array) -> str:
    missing = np.isnan(cells)
    kinds = {"number": "number, scaled", "yes-no": "yes/no", "date": "date: trend, season, weekday"}
    parts = [kinds.get(column.kind, f"{kinds['date']}, hour")]
    if column.categories:
        parts = [f"categories ({len(column.categories)})"]
        if rare := int((cells == UNSEEN).sum()):
            parts.append(f"{rare:,} rare cells")
    elif outliers := int(
        (np.abs(cells - column.centre) > (column.clip or CLIP) * column.scale).sum()
    ):
        parts.append(f"{outliers:,} outliers clipped")
    if column.log is not None:
        parts.append("also its logarithm")
    if np.ptp(cells[~missing]) == 0:
        parts.append("constant here")
    if missing.any():
        how = "filled in, with an indicator" if column.indicator else "filled in"
        parts.append(f"{int(missing.sum()):,} missing ({how})")
    return "; ".join(parts)


def _leaves(column: ColumnSummary) -> str:
    parts = ["name, kind", "has gaps" * column.missing, _moments(column.moments)]
    return "; ".join(filter(None, [*parts, shown(column.categories, len(column.categories))]))


def _of_logs(logs: Logs | None) -> str:
    return "" if logs is None else f"; of the logarithm: {_moments(Moments(*logs[:2]))}"


def _moments(moments: Moments | None) -> str:
    return "" if moments is None else f"mean {moments.mean:.12g}, deviation {moments.deviation:g}"
