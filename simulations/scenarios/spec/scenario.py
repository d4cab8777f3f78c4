"""The scenario file: plan, topology, links, devices and script.

Reading one checks all of it, each mistake with its key, before anything runs. The same
file is meant for every backend; nothing in it is about how it is run.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from importlib.resources import files
from itertools import accumulate, chain
from pathlib import Path
from typing import Any

import networkx as nx
import tomli_w
from pydantic import Field, ValidationError, field_validator

from peer.base.files.user_files import parse_toml, text_of, user_path
from peer.base.logs import warn_once
from peer.errors import UserError
from peer.migrate import plans
from peer.plan import Plan
from peer.plan.digests import digest_of
from peer.plan.keys import Name
from peer.plan.mistakes import cause_of
from simulations.running.plans import load_plan, simulated
from simulations.scenarios.spec.churn import LEAST_PRESENT, Absence, Churn
from simulations.scenarios.spec.devices import (
    Centre,
    Device,
    Devices,
    connection,
    make_devices,
    population_of,
)
from simulations.scenarios.spec.links import Conditions, Links, pair
from simulations.scenarios.spec.mistakes import Key, MistakeError, name_of
from simulations.scenarios.spec.mixing import WEIGHT, has_weights
from simulations.scenarios.spec.script import (
    AddEdge,
    BecomeMalicious,
    Drift,
    EdgeEvent,
    Event,
    Happening,
    Join,
    Kill,
    LeaveEvent,
    RemoveEdge,
    Restart,
)
from simulations.scenarios.spec.topology import (
    Complete,
    Topology,
    build_graphs,
    labels_of,
    sources_of,
    united,
)
from simulations.scenarios.spec.traces import names_file, trace_toml, with_trace_by_index
from simulations.scenarios.spec.user_graphs import clusters_of
from simulations.scenarios.spec.values import PeerGroups, SpecTable, select

SCENARIO = "scenario.toml"
"""Name of a scenario's file in its run directory."""
TABLES = ("plan", "topology", "links", "peers", "coordinator", "churn", "script")
"""What tells a scenario from a plan: a plan has none of these keys."""

MAX_BYTES = 2**20
"""Bytes of a scenario file at most."""
_SEE_KEYS = 'see "Keys of a scenario" in the manual'


class Scenario(SpecTable):
    """A checked scenario: `graph`, `people` and `devices` are what its tables come to."""

    name: Name = Field(default="scenario", description="of the scenario, and of its run directory")
    claim: str = Field(default="", max_length=400, description="what it shows, in one line")
    plan: Plan = Field(description="what is learned: a plan's tables, or the path of its file")
    topology: Topology = Field(default=Complete(), description="who reaches whom")
    links: Links = Field(default=Links(), description="what the links are like")
    peers: Devices = Field(default=Devices(), description="what the peers are like")
    coordinator: Centre = Field(default=Centre(), description="what it is like, if there is one")
    churn: Churn = Field(
        default=Churn(),
        exclude_if=lambda churn: churn == Churn(),  # so that scenarios without it keep their digest
        description="who goes away, at random or by a trace",
    )
    script: list[Event] = Field(default=[], description="what happens when")

    @field_validator("plan")
    @classmethod
    def _first_rounds(cls, plan: Plan) -> Plan:
        try:
            return simulated(plan, "n = 8 in the plan")
        except UserError as error:
            raise ValueError(f"{error.message}; {error.hint}") from None

    @cached_property
    def people(self) -> PeerGroups:
        """Whom selectors choose from."""
        return population_of(self.peers, self.plan)

    @cached_property
    def graphs(self) -> list[nx.Graph[int]]:
        """The graphs that the rounds have in turn: one, unless the topology is a sequence."""
        return build_graphs(self.topology, self.plan.n, self.plan.seed)

    @cached_property
    def graph(self) -> nx.Graph[int]:
        """Who reaches whom, in any of the `graphs`."""
        return united(self.graphs)

    @cached_property
    def is_weighted(self) -> bool:
        """Whether edges have mixing weights that hold for the whole run."""
        if self.links.mixing == "metropolis":
            return False
        added = (event.edge for event in self.script if isinstance(event, AddEdge))
        has_new_edge = not all(self.graph.has_edge(*edge) for edge in added)
        return any(map(has_weights, self.graphs)) and not has_new_edge

    @cached_property
    def devices(self) -> list[Device]:
        """Every peer's device."""
        return make_devices(self.peers, self.people.classes, self.plan.seed)

    @cached_property
    def edges(self) -> frozenset[tuple[int, int]]:
        """The links, lower end first, with those that the script adds."""
        added = (event.edge for event in self.script if isinstance(event, AddEdge))
        return frozenset(pair(i, j) for i, j in chain(self.graph.edges, added))

    @cached_property
    def absences(self) -> list[Absence]:
        """What the churn comes to. [choice] It spares peers that the script stops or starts."""
        if self.churn.trace is not None:
            return self.churn.traced(self.plan.rounds)
        scripted = self._scripted
        named = select(self.churn.peers or ["all"], self.people, ("churn", "peers"))
        peers = [i for i in named if i not in scripted]
        staying = self.plan.n - len(scripted) - len(peers)
        return self.churn.draw(peers, staying=staying, rounds=self.plan.rounds, seed=self.plan.seed)

    @cached_property
    def _scripted(self) -> frozenset[int]:
        """The peers that the script stops or starts."""
        return self._befallen(Kill, LeaveEvent, Join)

    def _befallen(self, *kinds: type[Kill | LeaveEvent | Join]) -> frozenset[int]:
        events = (event for event in self.script if isinstance(event, kinds))
        return frozenset(i for event in events for i in select(event.peers, self.people, ()))

    @cached_property
    def rewires(self) -> bool:
        """Whether the script adds or removes edges."""
        return any(isinstance(event, AddEdge | RemoveEdge) for event in self.script)

    @property
    def is_unhindered(self) -> bool:
        """Whether every peer can hear of every other all the time."""
        has_churn = self.churn.rate or self.churn.trace
        return self.topology.kind == "complete" and not self.script and not has_churn

    @cached_property
    def absent(self) -> frozenset[int]:
        """Those that are not there at the beginning: they join later."""
        return self._befallen(Join)

    @cached_property
    def states(self) -> list[tuple[int, int, str | None]]:
        """(peer, cluster, attack) of every peer, and then all that the script may make of one."""
        first = [(i, self.plan.cluster_of(i), own.attack) for i, own in enumerate(self.devices)]
        clusters = [{c} for c in self.people.clusters]
        attacks: list[set[str | None]] = [{own.attack} for own in self.devices]
        for event in self.script:
            if isinstance(event, Drift | BecomeMalicious):
                for i in select(event.peers, self.people, ()):
                    if isinstance(event, Drift):
                        clusters[i].add(event.cluster)
                    else:
                        attacks[i].add(event.attack)
        return first + [
            (i, c, attack)
            for i in range(self.plan.n)
            if len(clusters[i]) + len(attacks[i]) > 2
            for c in sorted(clusters[i])
            for attack in sorted(attacks[i], key=str)
        ]

    @property
    def has_nat(self) -> bool:
        """Whether any peer is behind a router; the peers then join by tickets."""
        return any(own.nat != "none" for own in self.devices)

    def mixing(self, index: int, t: int) -> dict[int, float]:
        """Return the mixing weight of each neighbour of a peer in round t, if they have any."""
        if not self.is_weighted:
            return {}
        graph = self.graphs[(t - 1) % len(self.graphs)]
        edges = {j: graph.edges[j, index] for j in sources_of(graph, index)}
        return {j: data[WEIGHT] for j, data in edges.items() if WEIGHT in data}

    def conditions(self) -> Conditions:
        """Return what every link is like at the beginning."""
        devices, centre = self.devices, self.coordinator
        seed = self.plan.seed
        centre_up, centre_down = connection(centre.upload, centre.download, seed)
        up = [*(own.up for own in devices), centre_up]
        down = [*(own.down for own in devices), centre_down]
        return Conditions(
            self.links, self.people, up, down, seed, centre=centre.latency, graph=self.graph
        )

    def check(self) -> None:
        """Raise MistakeError when the tables contradict each other or name what there is not."""
        self.links.check(self.people, self.edges)
        assert self.devices
        for place, event in enumerate(self.script):
            event.check(self.plan, self.people, ("script", place))
        select(self.churn.peers or [], self.people, ("churn", "peers"))
        self._check_presence()
        self._check_trace()
        self._check_edges()
        wants_weights = self.links.mixing != "metropolis" and any(map(has_weights, self.graphs))
        if wants_weights and not self.is_weighted:
            warn_once("the edges' weight is ignored, as add-edge adds an edge that has none")

    def _check_trace(self) -> None:
        """A trace is of peers that the script leaves alone, and keeps the rounds going."""
        if self.churn.trace is None:
            return
        key, n, rounds = ("churn", "trace"), self.plan.n, self.plan.rounds
        traced = set(select([*self.churn.trace], self.people, key))
        if both := traced & self._scripted:
            problem = f"peer {min(both)} is also stopped or started by an event"
            raise MistakeError(key, problem, "leave it to the trace")
        changes = [0] * (rounds + 2)
        never = []
        for absence in self.absences:
            changes[absence.first] += 1
            changes[absence.back] -= 1
            if absence.back - absence.first == rounds:
                never.append(absence.peer)
        for t, away in enumerate(accumulate(changes[1:-1]), start=1):
            if n - len(self._scripted) - away < LEAST_PRESENT:
                problem = f"fewer than {LEAST_PRESENT} peers are sure to be present in round {t}"
                hint = "a trace in seconds begins at 0, and one in rounds at 1"
                raise MistakeError(key, problem, hint if t == 1 else "run fewer or shorter rounds")
        if never:
            problem = f"peer {min(never)} is present in none of the {rounds} rounds"
            raise MistakeError(key, problem, "leave that peer out, or run more rounds")

    def _check_edges(self) -> None:
        """An edge that is added was not there, and one that is changed or removed is."""
        is_there: dict[tuple[int, int], bool] = {}
        for place, event in sorted(enumerate(self.script), key=lambda item: _order(item[1])):
            if not isinstance(event, EdgeEvent):
                continue
            if len(self.graphs) > 1 and isinstance(event, AddEdge | RemoveEdge):
                problem = "a sequence of graphs says for itself which edges each round has"
                raise MistakeError(("script", place, "do"), problem, "change its graphs instead")
            edge = event.edge if self.graph.is_directed() else pair(*event.edge)
            was_there = is_there.get(edge, self.graph.has_edge(*edge))
            if was_there == isinstance(event, AddEdge):
                state = "has this edge already" if was_there else "has no such edge at that time"
                raise MistakeError(("script", place, "edge"), f"the graph {state}")
            is_there[edge] = not isinstance(event, RemoveEdge)

    def _check_presence(self) -> None:
        """Who joins was not there before, who restarts had gone."""
        gone: set[int] = set(self.absent)
        joined: set[int] = set()
        for place, event in sorted(enumerate(self.script), key=lambda item: _order(item[1])):
            key: Key = ("script", place, "peers")
            if isinstance(event, Join):
                again = joined.intersection(chosen := select(event.peers, self.people, key))
                if again:
                    raise MistakeError(
                        key, f"peer {min(again)} joins twice", 'it comes back by "restart"'
                    )
                joined.update(chosen)
                gone.difference_update(chosen)
            elif isinstance(event, Kill | LeaveEvent):
                gone.update(select(event.peers, self.people, key))
            elif isinstance(event, Restart):
                chosen = select(event.peers, self.people, key)
                if here := set(chosen) - gone:
                    raise MistakeError(key, f"peer {min(here)} was neither killed nor has it left")
                gone.difference_update(chosen)
        if len(self.absent) > self.plan.n - 2:
            raise MistakeError(("script",), "fewer than 2 peers are there at the beginning")

    @property
    def digest(self) -> str:
        """12 hex digits; equal iff two scenarios ask for the same run."""
        table = self.model_dump(mode="json", exclude={"name", "claim", "plan"})
        return digest_of(table | {"plan": self.plan.digest})[:12]

    def to_toml(self) -> str:
        """Return the scenario as TOML that `parse` reads back, its plan in it."""
        table = self.model_dump(mode="json", exclude_none=True)
        if self.churn.trace is None:
            return tomli_w.dumps(table)
        del table["churn"]["trace"]
        return tomli_w.dumps(table) + trace_toml(self.churn.trace)

    def changed(self, changes: Mapping[str, Any], folder: Path = Path()) -> Scenario:
        """Return the scenario with other values of dotted keys (plan.method, links.latency).

        A key whose value is None stays as it is. A relative `topology.file` or `churn.trace` is in
        `folder`. Raises UserError when the result is no scenario.
        """
        table = self.model_dump(mode="json", exclude_none=True)
        partition = table["plan"]["partition"]
        if "assignment" in partition and partition["assignment"] == _clusters_of_graph(self):
            del partition["assignment"]  # another graph brings its own
        for key, value in changes.items():
            if value is not None:
                _put(table, key, value)
        _locate_files(table, folder)
        return checked(table)


@dataclass(frozen=True)
class Shipped:
    """A scenario that comes with panmesh."""

    name: str
    path: Path
    claim: str


def is_scenario(path: Path) -> bool:
    """Tell whether a file holds a scenario rather than a plan; False for what cannot be parsed."""
    try:
        table = parse_toml(_text(path))
    except (ValueError, UserError):
        return False
    return any(key in table for key in TABLES)


def find(name: str | Path) -> Path:
    """Return the file of a scenario: a path as it is, or the file of a shipped one by its name."""
    path = Path(name)
    if path.exists():
        return path
    return next((own.path for own in shipped() if own.name == str(name)), path)


def shipped() -> list[Shipped]:
    """Return the scenarios that come with panmesh, by name."""
    folder = Path(str(files("simulations.scenarios") / "built_in"))
    found = []
    for path in sorted(folder.glob("*.toml")):
        table = parse_toml(path.read_text(encoding="utf-8"))
        found.append(Shipped(path.stem, path, str(table.get("claim", ""))))
    return found


def load(path: Path) -> Scenario:
    """Read and check a scenario file. Raises UserError that names the key."""
    try:
        table = parse_toml(_text(path))
    except ValueError as error:
        raise UserError(f"{path} is not valid TOML: {error}") from None
    return checked(_with_files(table, path), str(path))


def _text(path: Path) -> str:
    try:
        return text_of(path, "the scenario", limit=MAX_BYTES)
    except UserError as error:
        hint = error.hint or "give a file, or the name of one that ships (simulate list)"
        raise UserError(error.message, hint) from None


def _with_files(table: dict[str, Any], path: Path) -> dict[str, Any]:
    """Return the table with the plan that it names by file, and paths from the file's folder on."""
    plan = table.get("plan")
    if isinstance(plan, str):
        try:
            table["plan"] = load_plan(user_path(plan), path.parent)
        except UserError as error:
            raise UserError(f"{path}: plan: {error.message}", error.hint) from None
    elif isinstance(plan, dict):
        plans.convert_keys(plan)
    _locate_files(table, path.parent)
    return table


def _locate_files(table: dict[str, Any], folder: Path) -> None:
    """Make the paths of a topology and a trace absolute: a scenario is copied to other folders."""
    if names_file(churn := table.get("churn")):
        churn["trace"] = str(folder.absolute() / user_path(churn["trace"]))
    topology = table.get("topology")
    members = topology.get("graphs") if isinstance(topology, dict) else None
    for shape in members if isinstance(members, list) else [topology]:
        if isinstance(shape, dict) and isinstance(shape.get("file"), str):
            shape["file"] = str(folder.absolute() / user_path(shape["file"]))


def _clusters_of_graph(scenario: Scenario) -> list[int] | None:
    """Return the clusters that a graph's file names. Other programs write that attribute with
    meanings of their own, so clusters that do not fit the plan get a warning only."""
    try:
        return clusters_of(scenario.graph, scenario.plan.partition)
    except UserError as error:
        warn_once(f"topology.file: its clusters are ignored, as {error.message}; {error.hint}")
        return None


def _with_trace_read(table: dict[str, Any]) -> dict[str, Any]:
    """Return the table with the content of its trace's file, so that the digest and the copies of
    the scenario have that. Raises MistakeError and ValidationError."""
    if not names_file(table.get("churn")):
        return table
    labels = labels_of(Scenario.model_validate(table | {"churn": {}}).graphs)
    try:
        return table | {"churn": with_trace_by_index(table["churn"], labels)}
    except UserError as error:
        raise MistakeError(("churn", "trace"), error.message, error.hint) from None


def checked(table: dict[str, Any], source: str = "") -> Scenario:
    """Return the scenario of a table. Raises UserError, which names a `source` file."""
    try:
        table = _with_trace_read(table)
        scenario = Scenario.model_validate(table)
        if scenario.plan.partition.assignment is None and (found := _clusters_of_graph(scenario)):
            partition = scenario.plan.partition.model_copy(update={"assignment": tuple(found)})
            plan = scenario.plan.model_copy(update={"partition": partition})
            scenario = Scenario.model_validate(table | {"plan": plan})
        scenario.check()
    except ValidationError as error:
        raise _refusal(_first_mistake(error, table), source) from None
    except MistakeError as mistake:
        raise _refusal(mistake, source) from None
    return scenario


def _refusal(mistake: MistakeError, source: str) -> UserError:
    parts = (source, name_of(mistake.key), mistake.message)
    usual_hint = _SEE_KEYS if source else ""
    return UserError(": ".join(filter(None, parts)), mistake.hint or usual_hint)


def _first_mistake(error: ValidationError, table: Mapping[str, Any]) -> MistakeError:
    """Return the first thing that pydantic found wrong."""
    item = error.errors(include_url=False)[0]
    key = _plain_key(item["loc"], table)
    if item["type"] == "missing":
        key = (*key, item["loc"][-1])
    message = cause_of(item)
    match item["type"]:
        case "extra_forbidden":
            message = "there is no such key"
        case "missing":
            message = "is missing"
        case "union_tag_not_found":
            message = f"say which: {item['ctx']['discriminator']} is missing"
        case "union_tag_invalid":
            key = (*key, str(item["ctx"]["discriminator"]).strip("'"))
            tags = str(item["ctx"]["expected_tags"]).replace("'", "")
            message = f"there is no {item['ctx']['tag']!r}; there are {tags}"
    return MistakeError(key, message, _SEE_KEYS)


def _plain_key(loc: tuple[int | str, ...], table: Mapping[str, Any]) -> Key:
    """Return where an error is without what pydantic adds: the names of a union's members."""
    key: list[int | str] = []
    place: Any = table
    for part in loc:
        inside = isinstance(place, dict) and part in place
        inside |= isinstance(place, list) and isinstance(part, int) and part < len(place)
        if inside:
            place = place[part]
            key.append(part)
    return tuple(key)


def _order(event: Happening) -> tuple[float, float]:
    """[choice] Rounds and seconds cannot be compared before a run: rounds are taken to come in
    their own order, seconds in theirs, and rounds first."""
    return (0.0, float(event.round)) if event.round is not None else (1.0, event.second or 0.0)


def _put(table: dict[str, Any], key: str, value: Any) -> None:
    *path, last = key.split(".")
    part: Any = table
    for name in path:
        if isinstance(part, list):
            part = _member(part, name, key)
        elif isinstance(part, dict):
            part = part.setdefault(name, {})
        else:
            raise UserError(f"{key}: {name} is in no table of the scenario")
    if isinstance(part, list):
        _member(part, last, key)
        part[int(last) - 1] = value
    elif isinstance(part, dict):
        part[last] = value
    else:
        raise UserError(f"{key}: {last} is in no table of the scenario")


def _member(part: list[Any], name: str, key: str) -> Any:
    if not name.isdecimal() or not 1 <= int(name) <= len(part):
        raise UserError(f"{key}: there is no number {name} of {len(part)}", "the first is 1")
    return part[int(name) - 1]
