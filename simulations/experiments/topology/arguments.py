"""Turns the arguments of `simulate_topology` into scenarios."""

from __future__ import annotations

import os
import re
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from numbers import Integral, Real
from pathlib import Path
from typing import Any, Literal

import networkx as nx

from peer.base.flower_app import dotted
from peer.base.names import shown
from peer.errors import UserError
from peer.learning.flower.planning import stated_keys
from peer.plan import Plan
from simulations.running.plans import load_plan
from simulations.running.run import changed
from simulations.scenarios.spec.scenario import Scenario, checked
from simulations.scenarios.spec.traces import with_trace_by_index
from simulations.scenarios.spec.user_graphs import clusters_of

Table = Mapping[str, Any]
UNNAMED = "graph"
"""The name of a graph that is given alone."""


@dataclass(frozen=True)
class NamedGraph:
    """A user's topology: its `nodes` by peer index, and the rounds' `graphs` of these indices."""

    name: str
    nodes: tuple[Hashable, ...]
    graphs: Sequence[nx.Graph[int]]

    @cached_property
    def _indices(self) -> dict[Hashable, int]:
        return {node: index for index, node in enumerate(self.nodes)}

    def by_index(self, value: Any, argument: str) -> Any:
        """Return tables in which `peers`, `edge` and `groups` have indices instead of nodes."""
        if isinstance(value, list | tuple):
            return [self.by_index(member, argument) for member in value]
        if not isinstance(value, Mapping):
            return value
        table: dict[str, Any] = {}
        for key, member in value.items():
            if key == "peers":
                table[key] = self._selectors(member, argument)
            elif key == "groups":
                table[key] = [self._selectors(group, argument) for group in listed(member)]
            elif key == "edge":
                table[key] = [self._index(node, argument) for node in listed(member)]
            else:
                table[key] = self.by_index(member, argument)
        return table

    def _selectors(self, given: Any, argument: str) -> list[int | str]:
        """A text that is no node may be a selector, such as "cluster 1"."""
        return [
            node if isinstance(node, str) and not self._has(node) else self._index(node, argument)
            for node in ([given] if self._has(given) else listed(given))
        ]

    def _has(self, node: Any) -> bool:
        try:
            return node in self._indices
        except TypeError:  # a list, or a tuple that holds one
            return False

    def _index(self, node: Any, argument: str) -> int:
        if not self._has(node):
            raise UserError(
                f"{argument}: {self.name!r} has no node {node!r}",
                f"its nodes are {shown([repr(known) for known in self.nodes])}",
            )
        return self._indices[node]


def listed(value: Any) -> list[Any]:
    """Return the members of a collection, or a list of one text, table or other value."""
    is_several = isinstance(value, Iterable) and not isinstance(value, str | Mapping)
    return list(value) if is_several else [value]


def sites_by_index(data: Mapping[Any, Any], graphs: Iterable[NamedGraph]) -> dict[str, Any]:
    """Return the data of each node, under names that sort as the peers do. Raises UserError."""
    nodes: tuple[Hashable, ...] = ()
    for graph in graphs:
        nodes = graph.nodes
        if unmatched := sorted(map(repr, set(data) ^ set(nodes))):
            raise UserError(
                f"data: its keys and the nodes of {graph.name!r} differ in {shown(unmatched)}",
                "give a dict with the data of each node, or one data set to divide",
            )
    digits = len(str(len(nodes) - 1))
    return {f"{index:0{digits}}-{node}": data[node] for index, node in enumerate(nodes)}


def plan_of(given: Any, graph: NamedGraph, changes: Table) -> Plan:
    """Return the plan for a graph, with its nodes' clusters and `changes`. Raises UserError."""
    n = len(graph.nodes)
    try:
        if isinstance(given, str | os.PathLike):
            given = load_plan(Path(given))
        if isinstance(given, Plan):
            plan = changed(given, {"n": given.n or n, **changes})
        elif given is None or isinstance(given, Mapping):
            # With nested tables, `changed` would write into the user's.
            plan = changed(Plan(n=n), dotted(given or {}, deep=False) | dict(changes))
        else:
            kind = type(given).__name__
            raise UserError(f"it cannot be of type {kind}", "give a Plan, a dict or a path")
        if plan.n != n:
            raise UserError(f"n = {plan.n}, but {graph.name!r} has {n} nodes", f"set n = {n}")
        if plan.partition.assignment is not None:
            return plan
        return changed(plan, {"partition.assignment": clusters_of(graph.graphs[0], plan.partition)})
    except UserError as error:
        raise UserError(error.message, error.hint, option="plan", value=error.value) from None


def number_of(given: Any, key: Literal["rounds", "seed"]) -> int:
    """Return that number of the argument `plan`, or 1 if `plan_of` is going to refuse it."""
    try:
        if isinstance(given, str | os.PathLike):
            given = load_plan(Path(given))
        if not isinstance(given, Plan):
            given = changed(
                Plan(n=2), {key: given.get(key) if isinstance(given, Mapping) else None}
            )
        return int(getattr(given, key))
    except UserError:
        return 1


def counted(value: Any, argument: str) -> int:
    """Return an argument that counts something. Raises UserError unless it is 1, 2, ..."""
    if isinstance(value, bool) or not isinstance(value, Integral) or int(value) < 1:
        raise UserError(f"{argument} cannot be {value!r}", "give a whole number from 1")
    return int(value)


def keys_of(given: Any) -> dict[str, Any]:
    """Return the dotted keys that a plan, its file or a dict states. Raises UserError."""
    if isinstance(given, str | os.PathLike):
        given = load_plan(Path(given))
    if isinstance(given, Plan):
        return stated_keys(given)
    return dotted(given, deep=False) if isinstance(given, Mapping) else {}


def events_by_graph(events: Any, graphs: Iterable[NamedGraph]) -> dict[str, list[Any]]:
    """Return the events of each graph by its name. Raises UserError for a name of no graph."""
    names = [graph.name for graph in graphs]
    if not isinstance(events, Mapping) or "do" in events:
        return dict.fromkeys(names, [] if events is None else listed(events))
    given = {str(name): listed(script) for name, script in events.items()}
    if unknown := sorted(given.keys() - names):
        raise UserError(
            f"events: there is no graph {unknown[0]!r}",
            "give a list of events, or a dict of such lists by the graphs' names",
        )
    return {name: given.get(name, []) for name in names}


def scenario_of(graph: NamedGraph, plan: Plan, tables: Table) -> Scenario:
    """Return a checked scenario. `tables` has the arguments events, churn, links and peers.

    Raises UserError that names the argument.
    """
    if isinstance(tables.get("churn"), str | os.PathLike):
        raise UserError("churn: it cannot be a text", 'give a rate, or a file as {"trace": FILE}')
    try:
        tables = {**tables, "churn": with_trace_by_index(tables.get("churn"), graph.nodes)}
    except UserError as error:
        raise UserError(f"churn: {error.message}", error.hint) from None
    given = {
        name: graph.by_index(table, name) for name, table in tables.items() if table is not None
    }
    given["script"] = given.pop("events")
    if isinstance(given.get("churn"), Real):
        given["churn"] = {"rate": given["churn"]}
    shapes = [
        {
            "kind": "edges",
            "edges": [(i, j, data) if data else (i, j) for i, j, data in own.edges(data=True)],
            "directed": own.is_directed(),
        }
        for own in graph.graphs
    ]
    topology = shapes[0] if len(shapes) == 1 else {"kind": "sequence", "graphs": shapes}
    topology["components"] = "any"
    try:
        return checked(given | {"plan": plan, "topology": topology})
    except UserError as error:
        key, _, cause = error.message.partition(": ")
        # A file counts its tables from 1, and Python from 0.
        key = re.sub(r"\[(\d+)\]", lambda place: f"[{int(place[1]) - 1}]", key)
        cause = re.sub(r"^peer (\d+)", lambda peer: f"node {graph.nodes[int(peer[1])]!r}", cause)
        where = "" if graph.name == UNNAMED else f" (on {graph.name!r})"
        raise UserError(f"{key.replace('script', 'events')}: {cause}{where}", error.hint) from None
