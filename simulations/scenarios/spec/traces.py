"""Reads availability traces: the intervals from `on` to `off` in which each peer is there."""

from __future__ import annotations

import math
import os
import re
import unicodedata
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from itertools import chain, islice
from numbers import Real
from pathlib import Path
from typing import Annotated, Any, NamedTuple, TypeGuard

from pydantic import BeforeValidator

from peer.base.files.user_files import user_path
from peer.base.logs import warn_once
from peer.base.names import shown
from peer.errors import UserError
from simulations.scenarios.spec.cells import HEAD, MOST_COLUMNS, Row, node_of, number_of, rows_of

MOST_INTERVALS = 20_000
"""[choice] So many fit into a scenario's file, which holds its trace."""

_PEERS = ("peer", "node", "device", "client", "site", "host", "user", "name", "index", "id")
_BOUNDS = (("on", "off"), ("online", "offline"), ("join", "leave"), ("first", "last"))
_VAGUE_BOUNDS = (("start", "end"), ("start", "stop"), ("begin", "end"), ("from", "to"))
"""Headings that do not say whether the second round is still part of the interval."""
_ROUNDS = {"round", "rounds"}
_SECONDS = {"s", "sec", "secs", "second", "seconds"}
_COLUMNS = "give it the header peer,on,off for seconds, or peer,first_round,last_round"
_TOO_LONG = f"the trace has over {MOST_INTERVALS:,} intervals"

Intervals = list[list[float]]
"""Each is [on, off], or [on] if it has no end."""


def _interval(given: Any) -> list[float]:
    """Return an interval, in which an `off` of None or infinity is no end. Raises ValueError."""
    times = [*given] if _is_list(given) else []
    if len(times) == 2 and (times[1] is None or _is_endless(times[1])):
        times.pop()
    if len(times) not in (1, 2) or not all(map(_is_time, times)):
        raise ValueError(f"{str(given)[:40]} is no interval [on, off] of numbers")
    if times[-1] < times[0]:
        raise ValueError(f"the interval from {times[0]:g} to {times[1]:g} ends before it begins")
    return [*map(float, times)]


def _is_list(value: Any) -> bool:
    return isinstance(value, Iterable) and not isinstance(value, str | bytes | Mapping)


def _is_endless(value: Any) -> bool:
    return isinstance(value, Real) and float(value) == math.inf


def _is_time(value: Any) -> bool:
    return not isinstance(value, bool) and isinstance(value, Real) and math.isfinite(value)


def _intervals(given: Any) -> Intervals:
    if not _is_list(given):
        raise ValueError(f"{str(given)[:40]} is no list of intervals [on, off]")
    return sorted(map(_interval, islice(given, MOST_INTERVALS + 1)))


def _checked(trace: Any) -> dict[Any, Intervals]:
    """Return a trace in an order of its own, so that equal ones have one digest."""
    if not isinstance(trace, Mapping) or not trace:
        raise ValueError("give a CSV file, or lists of [on, off] by peer")
    if strays := [key for key in trace if not str(key).isdecimal()]:
        raise ValueError(f"{strays[0]!r} is no index of a peer")
    by_index = {int(peer): _intervals(intervals) for peer, intervals in trace.items()}
    if sum(map(len, by_index.values())) > MOST_INTERVALS:
        raise ValueError(f"{_TOO_LONG}; cut it to the time that is simulated")
    return dict(sorted(by_index.items()))


Trace = Annotated[dict[int, Intervals], BeforeValidator(_checked)]
"""The intervals of peers by their indices."""


def trace_toml(trace: Mapping[int, Intervals]) -> str:
    """Return the table [churn.trace] with a line for each peer, not four for each interval."""
    return "\n[churn.trace]\n" + "".join(f"{peer} = {own}\n" for peer, own in trace.items())


def names_file(churn: Any) -> TypeGuard[dict[str, Any]]:
    """Tell whether a [churn] has its trace in a file."""
    return isinstance(churn, Mapping) and isinstance(churn.get("trace"), str | os.PathLike)


def with_trace_by_index(churn: Any, nodes: Sequence[Hashable]) -> Any:
    """Return a [churn] whose trace, a file or a dict that names `nodes`, goes by their indices.

    Anything else is returned as it is. Raises UserError.
    """
    if names_file(churn):
        trace, header = _read(user_path(churn["trace"]), _Indices(nodes))
        if header.unit == "rounds" or churn.get("unit") == "rounds":
            trace = _in_rounds(trace, header)
            churn = {**churn, "unit": "rounds"}
    elif isinstance(churn, Mapping) and isinstance(churn.get("trace"), Mapping):
        trace = _by_index(churn["trace"], _Indices(nodes))
    else:
        return churn
    if trace and (unnamed := [str(node) for i, node in enumerate(nodes) if i not in trace]):
        warn_once(f"the trace does not name {shown(unnamed)}; such peers are always present")
    return {**churn, "trace": trace}


class _Indices:
    """Finds a node by itself, or by a text that spells it."""

    def __init__(self, nodes: Sequence[Hashable]) -> None:
        self._nodes = nodes
        self._places: dict[Hashable, int] = {_composed(node): i for i, node in enumerate(nodes)}
        self._places |= {node: i for i, node in enumerate(nodes)}

    def of(self, node: Hashable, where: str) -> int:
        """Return a node's index. Raises UserError that begins with `where`."""
        for spelling in (node, _composed(node), str(node_of(str(node)))):
            if spelling in self._places:
                return self._places[spelling]
        hint = f"the nodes are {shown([str(known) for known in self._nodes])}"
        raise UserError(f"{where} names {str(node)[:40]!r}, which is no node", hint)


def _composed(node: Hashable) -> str:
    """Return a node's name with each accent joined to its letter, which macOS stores apart."""
    return unicodedata.normalize("NFC", str(node))


def _by_index(given: Mapping[Any, Any], indices: _Indices) -> dict[int, Intervals]:
    trace: dict[int, Intervals] = {}
    for node, intervals in given.items():
        try:
            trace.setdefault(indices.of(node, "the trace"), []).extend(_intervals(intervals))
        except ValueError as error:
            hint = "give each node a list such as [(0, 60), (90, None)]"
            raise UserError(f"the trace of {node!r}: {error}", hint) from None
    return trace


class _Header(NamedTuple):
    """The places of the columns, the `unit` that they name, and the words for on and off."""

    peer: int
    on: int
    off: int
    unit: str
    bounds: tuple[str, str]


def _read(file: Path, indices: _Indices) -> tuple[dict[int, Intervals], _Header]:
    """Return the trace of a file, and its header. Raises UserError."""
    trace: dict[int, Intervals] = {}
    marks: set[str] = set()
    with closing(rows_of(file, "the trace")) as found:
        header, rows = _below_header(found, file)
        for count, row in enumerate(rows, start=1):
            if count > MOST_INTERVALS:
                raise UserError(_TOO_LONG, "cut it to the time that is simulated")
            where = f"{file} line {row.number}"
            cells = row.cells + [""] * (max(header[:3]) + 1 - len(row.cells))
            intervals = trace.setdefault(indices.of(cells[header.peer], where), [])
            intervals.append(_interval_of(cells[header.on], cells[header.off], where))
            marks.update(cells[header.on], cells[header.off])
    if marks >= {".", ","}:  # 1.500 beside 0,5
        raise UserError(f"{file} has times with points and with commas", "do not group digits")
    if not trace:
        raise UserError(f"{file} has no intervals", "write a line such as north,0,60 for each")
    return trace, header


def _in_rounds(trace: dict[int, Intervals], header: _Header) -> dict[int, Intervals]:
    """Return a file's trace with the first round of each absence as `off`. Raises UserError."""
    if header.unit == "seconds":
        raise UserError("the trace's columns say seconds", "give round_seconds, and no unit")
    if header.bounds in _VAGUE_BOUNDS:
        problem = f"a peer may or may not be present in the round under {header.bounds[1]!r}"
        raise UserError(problem, "name the columns first_round and last_round")
    if header.bounds != ("first", "last"):
        return trace
    return {
        peer: [[first, *(t + 1 for t in last)] for first, *last in intervals]
        for peer, intervals in trace.items()
    }


def _interval_of(on: str, off: str, where: str) -> list[float]:
    cells = [on] if off.lower() in ("", "inf") else [on, off]
    for cell in cells:
        if number_of(cell) is None:
            hint = "count seconds or rounds from the run's start, without marks between digits"
            raise UserError(f"{where} has the time {cell[:40]!r}, which is no plain number", hint)
    try:
        return _interval([*map(number_of, cells)])
    except ValueError as error:
        raise UserError(f"{where}: {error}") from None


def _below_header(rows: Iterator[Row], file: Path) -> tuple[_Header, Iterator[Row]]:
    """Return the header, above which a title may stand, and the rows below it. Raises UserError."""
    head = [*islice(rows, HEAD)]
    for place, row in enumerate(head):
        if (header := _header(row.cells[:MOST_COLUMNS])) is not None:
            below = chain(head[place + 1 :], rows)
            return header, (_as_wide_as(row, own, file) for own in below)
    raise UserError(f"{file} does not say which columns have the peer and its times", _COLUMNS)


def _as_wide_as(header: Row, row: Row, file: Path) -> Row:
    if any(row.cells[len(header.cells) :]):
        problem = f"{file} line {row.number} has more cells than its header"
        raise UserError(problem, "give each interval a line, and put names with commas in quotes")
    return row


def _header(cells: Sequence[str]) -> _Header | None:
    """Return what a row of headings says; None for any other row."""
    words = [*map(_words, cells)]
    cores = [" ".join(own - _ROUNDS - _SECONDS - {"time", "at", "in"}) for own in words]
    names = [" ".join(own - {"id", "name"} or own) for own in words]
    peer = next((names.index(name) for name in _PEERS if name in names), None)
    bounds = next((pair for pair in (*_BOUNDS, *_VAGUE_BOUNDS) if set(pair) <= set(cores)), None)
    if peer is None or bounds is None:
        return None
    on, off = map(cores.index, bounds)
    said = words[on] | words[off]
    if said & _ROUNDS and said & _SECONDS:
        return None
    unit = "rounds" if said & _ROUNDS else "seconds" if said & _SECONDS else ""
    return _Header(peer, on, off, unit, bounds)


def _words(heading: str) -> set[str]:
    """Return the same words for "Node ID", node_id and nodeId."""
    return set(re.findall(r"[a-z]+", re.sub(r"(?<=[a-z])(?=[A-Z])", " ", heading).lower()))
