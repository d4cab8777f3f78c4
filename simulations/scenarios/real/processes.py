"""A scenario on real peer processes: start them, and carry out the script.

The processes share this machine's loopback, or each is in a namespace or a container of its own.

Time begins when all initial peers are about to train for round 1. A peer begins each round after
the script runner's `Go`, so that the script's events of that round happen first, as on the virtual
network. Killing is SIGKILL.
"""

from __future__ import annotations

import math
import selectors
import socket
import subprocess
import time
from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from peer.base.files.atomic import write_atomically
from peer.base.logs import warn_once
from peer.errors import UserError
from peer.metrics.rows import MetricRow, TopologyRow, precision_and_recall
from peer.storage.run_directory import PLAN
from peer.system.children import handle_of, line_to_child, python_command
from peer.system.event_loop import new_selector
from simulations.running.launcher import (
    NO_INPUTS,
    UNSEEN,
    FederationProcesses,
    ManagedProcess,
    OnRow,
    ProcessInputs,
)
from simulations.running.run import START_SECONDS, crowding
from simulations.scenarios.event_loop import EventLoop
from simulations.scenarios.real import handover
from simulations.scenarios.real.containers import Containers
from simulations.scenarios.real.control_messages import (
    Begin,
    ChangedEdge,
    Degraded,
    Go,
    Network,
    Word,
)
from simulations.scenarios.real.measurements import Measurements
from simulations.scenarios.real.namespaces import Namespaces
from simulations.scenarios.real.user_space_links import Aspect, linked_with
from simulations.scenarios.script_runner import ScriptRunner
from simulations.scenarios.spec.links import Conditions
from simulations.scenarios.spec.scenario import SCENARIO, Scenario
from simulations.scenarios.spec.script import AddEdge, ChangeEdge, Degrade, RemoveEdge
from simulations.scenarios.spec.values import select

FAREWELL_SECONDS = 15.0
"""How long a peer that has taken its leave may take to end before it is started again."""
READ_BYTES = 65_536
TICKET_SECONDS = 30 * 86_400.0


def check_real(scenario: Scenario) -> None:
    """Raise UserError for what real peers cannot do, and warn of what they do differently."""
    for event in scenario.script:
        if isinstance(event, AddEdge | RemoveEdge) and event.round is None:
            raise UserError(
                f"real peers follow {event.do} at a round, but not at a second",
                "give the event a round, or use the virtual network",
            )
    if scenario.absences and not scenario.plan.lockstep:
        warn_once(
            "churn: in asynchronous rounds nobody waits for a real peer's process to start "
            "again, so it may miss more rounds than a virtual one"
        )


@dataclass
class Role:
    """What a peer is at the moment, and its line: `said` is what came in of an unfinished one."""

    cluster: int
    attack: str | None
    slowness: float = 1.0
    line: socket.socket | None = None
    said: bytes = b""
    overrun: float = 0.0


class RealFederation(FederationProcesses):
    """Runs a scenario as one bootstrap process and n peer processes under `directory`.

    Used like `FederationProcesses`. Process i is peer i. `isolation`: entered namespaces or
    containers, one for each process; `emulated`: the parts of the network that they leave to user
    space. `handed`: from where the processes take the program's objects. Peers are tested in every
    `evaluate_every`-th round and in the last.
    """

    def __init__(
        self,
        scenario: Scenario,
        directory: Path,
        isolation: Namespaces | Containers | None = None,
        *,
        inputs: ProcessInputs = NO_INPUTS,
        handed: handover.Descriptors = handover.NOTHING,
        evaluate_every: int = 1,
    ) -> None:
        directory = directory.resolve()
        file = directory / SCENARIO
        self.emulated = left_to_emulation(scenario, isolation)
        flags = ["--scenario", str(file), "--emulate", ",".join(sorted(self.emulated))]
        flags += ["--evaluate-every", str(evaluate_every)]
        super().__init__(
            scenario.plan,
            directory,
            module="simulations.scenarios.real.peer_process",
            peer_flags=[*flags, *inputs.peer_flags],
            one_peer_flags={i: ["--index", str(i)] for i in range(scenario.plan.n)},
            # Namespaces and containers are reached by nobody but those in them.
            bootstrap_flags=[
                *([] if isolation is None or scenario.has_nat else ["--insecure"]),
                *inputs.bootstrap_flags,
            ],
            host="127.0.0.1" if isolation is None else isolation.host,
            shown=inputs.dry_run(scenario.plan),
        )
        self._hand_over(handed)
        self.measurements = Measurements()
        self._churned = {away.peer for away in scenario.absences}
        self._isolation = isolation
        self._conditions = scenario.conditions()
        file.write_text(scenario.to_toml(), encoding="utf-8")
        if scenario.has_nat:
            self._invite(scenario)
        match isolation:
            case Namespaces():
                self._enter_namespaces(isolation, listen=not scenario.has_nat)
            case Containers():
                shapes = getattr(scenario.topology, "graphs", [scenario.topology])
                graphs = {getattr(shape, "file", None) for shape in shapes}
                self._enter_containers(isolation, [file, *filter(None, graphs)])
        self.scenario = scenario
        self.clock = EventLoop()
        self._director = ScriptRunner(scenario, self, self.clock)
        self._roles = [
            Role(scenario.plan.cluster_of(i), own.attack) for i, own in enumerate(scenario.devices)
        ]
        self._awaited = set(range(scenario.plan.n)) - scenario.absent
        self._held: list[tuple[int, Begin]] = []
        self._returning: dict[int, int] = {}
        """The peers whose processes start after churn, with the round in which they go on."""
        self._network = Network(sides=(0,) * scenario.plan.n)
        self._selector = new_selector()
        self._zero = self._zero_unix = 0.0
        self._heard = 0
        self.speeds: list[float] = []
        """How fast this machine has trained: samples a second, of every training but the last."""
        clusters = tuple(role.cluster for role in self._roles)
        self._epochs = [(0.0, clusters)]
        """From when on (Unix seconds) which true clusters [n] hold."""
        self._attacks: list[tuple[float, int, str]] = [
            (0.0, i, own.attack) for i, own in enumerate(scenario.devices) if own.attack is not None
        ]

    def _hand_over(self, handed: handover.Descriptors) -> None:
        if handed.node is not None:
            flags = self.bootstrap.command[len(python_command("bootstrap")) :]
            module = "simulations.scenarios.real.bootstrap_process"
            self.bootstrap.command = [*python_command(module), *flags]
            _let_inherit(self.bootstrap, handed.node)
        if handed.peers is not None:
            for worker in self.peers:
                _let_inherit(worker, handed.peers)

    def _invite(self, scenario: Scenario) -> None:
        """Let the peers join by tickets: only such a federation has relays."""
        from bootstrap.tickets.directory import Addresses, FederationDirectory

        directory = FederationDirectory.found(
            self.bootstrap.directory, scenario.plan.to_toml(), Addresses(listen=self.address)
        )
        for worker, device in zip(self.peers, scenario.devices, strict=True):
            ticket = worker.directory.with_suffix(".ticket")
            write_atomically(
                ticket, directory.invite(worker.name, TICKET_SECONDS).text(), mode=0o600
            )
            worker.command[worker.command.index(self.address)] = str(ticket)
            worker.command += ["--relay"] * device.relay
            if self._isolation is None and device.nat != "none":
                worker.command += ["--listen", f"{UNSEEN}:0"]

    def _enter_namespaces(self, namespaces: Namespaces, *, listen: bool) -> None:
        self.bootstrap.command = namespaces.command(None, self.bootstrap.command)
        for i, worker in enumerate(self.peers):
            flags = ["--listen", f"{namespaces.addresses[i]}:0"] if listen else []
            worker.command = namespaces.command(i, [*worker.command, *flags])

    def _enter_containers(self, containers: Containers, readable: Sequence[Path]) -> None:
        # Nobody can listen at a name, and a container's addresses change with its networks.
        port = self.address.rpartition(":")[2]
        self.bootstrap.command += ["--listen", f"0.0.0.0:{port}"]
        plan = self.directory / PLAN
        self.bootstrap = containers.house(self.bootstrap, containers.host, readable=[plan])
        for i, (worker, name) in enumerate(zip(self.peers, containers.names, strict=True)):
            worker.command += ["--listen", "0.0.0.0:0", "--advertise", name]
            self.peers[i] = containers.house(worker, name, readable=readable)

    # The federation

    def start(self) -> None:
        """Start the bootstrap node and every peer that is there at the beginning."""
        self._limit()
        self._started, self._ended = time.monotonic(), 0.0
        self.bootstrap.start()
        for i in sorted(self._awaited):
            self.start_peer(i)

    def play(self, on_row: OnRow | None = None) -> None:
        """Wait for the end of the scenario. Raises FederationError when a process fails, or when
        for very long no peer has begun a round and no event of the script is left."""
        patience = START_SECONDS * crowding(self.plan.n) + self.plan.network.round_timeout

        def moved() -> bool:
            return self.over or self._heard > heard

        while not self.over:
            heard = self._heard
            pause = self.clock.due - self.clock.now if self._director.awaits else 0.0
            self.wait_for(moved, patience + pause, on_row)
        self.wait(patience, on_row)

    def poll(self, on_row: OnRow | None = None) -> None:
        """Read new rows with their measurements, and check the processes."""

        def take(i: int, row: MetricRow) -> None:
            self.measurements.take(i, row.t, self.peers[i].directory)
            if on_row is not None:
                on_row(i, row)

        super().poll(take)
        everyone = range(self.plan.n)
        self.measurements.close_rounds(i for i in everyone if self.has(i) or i in self._churned)

    @property
    def over(self) -> bool:
        """Whether no peer runs any more and nobody is to come."""
        return super().over and not self._director.awaits

    def rest(self, seconds: float) -> None:
        """Let time pass, in which peers are answered and the script goes on."""
        until = time.monotonic() + seconds
        while True:
            now = time.monotonic()
            if self._zero:
                self.clock.catch_up(now - self._zero)
            if now >= until:
                return
            pause = min(until, self._zero + self.clock.due if self._zero else until) - now
            for key, _ in self._selector.select(max(0.0, pause)):
                self._hear(key.data)

    def told(self) -> dict[str, Any]:
        """Return additions to the summary: the scenario's name, `overrun_s` (seconds by which the
        worst peer trained longer than its device), and what was emulated."""
        return {
            "scenario": self.scenario.name,
            "overrun_s": round(max(role.overrun for role in self._roles), 3),
            "emulated": sorted(self.emulated),
        }

    def revise(self, row: MetricRow, choice: TopologyRow) -> tuple[MetricRow, TopologyRow]:
        """Return a peer's rows with seconds since the start, judged by the true clusters of their
        time, with their common scores, and a note where the peer attacked."""
        place = bisect_right(self._epochs, row.time, key=lambda epoch: epoch[0]) - 1
        clusters = self._epochs[place][1]
        lies = [attack for when, i, attack in self._attacks if i == row.index and when <= row.time]
        notes = row.notes | ({"attack": lies[-1]} if lies else {})
        cluster = clusters[row.index] if self.plan.knows_clusters else None
        return row.model_copy(
            update={
                "time": row.time - self._zero_unix,
                "cluster": cluster,
                **precision_and_recall(
                    self.plan.method, choice.bag, choice.neighbours, row.index, clusters
                ),
                "notes": notes,
                "on_common_test": self.measurements.common.get((row.t, row.index)),
            }
        ), choice.model_copy(update={"cluster": cluster})

    def _kill_all(self) -> None:
        super()._kill_all()
        for role in self._roles:
            self._hang_up(role)

    # What the script does

    def has(self, i: int) -> bool:
        """Tell whether a peer's process runs, and is not about to end."""
        return self._roles[i].line is not None

    def part(self, sides: Sequence[int]) -> None:
        """Peers of different sides no longer reach each other: the first n, no coordinator runs."""
        own = tuple(sides[: self.plan.n])
        if self._isolation is not None:
            self._isolation.part(own)
        self._change(self._network.model_copy(update={"sides": own}))

    def heal(self) -> None:
        """All who are there reach each other again."""
        self.part((0,) * self.plan.n)

    def degrade(
        self, peers: Sequence[int], *, latency: float, bandwidth: float, loss: float | None
    ) -> None:
        """Links get worse."""
        worse = Degraded(peers=tuple(peers), latency=latency, bandwidth=bandwidth, loss=loss)
        degraded = (*self._network.degraded, worse)
        self._conditions.degrade(peers, latency=latency, bandwidth=bandwidth, loss=loss)
        self._limit()
        self._change(self._network.model_copy(update={"degraded": degraded}))

    def change_edge(self, edge: tuple[int, int], stated: Mapping[str, float]) -> None:
        """An edge gets another latency, bandwidth or loss."""
        edges = (*self._network.edges, ChangedEdge(edge=edge, stated=dict(stated)))
        self._conditions.change(edge, stated)
        self._limit()
        self._change(self._network.model_copy(update={"edges": edges}))

    def rewire(self, edge: tuple[int, int], *, is_linked: bool, since: int) -> None:
        """Do nothing: every peer reads from the scenario which edges each round has."""

    def return_peer(self, i: int, t: int) -> None:
        """Start a peer's process after an absence, to go on in round t with the model that it had.

        That takes seconds, and none on the virtual network. So in lockstep nobody begins round t or
        a later one meanwhile, or the peer would miss further rounds.
        """
        self.start_peer(i)
        if self.plan.lockstep:
            self._returning[i] = t

    def slow(self, i: int, factor: float) -> None:
        """Training takes so many times as long as the scenario says."""
        self._roles[i].slowness = factor

    def become(self, i: int, *, cluster: int | None = None, attack: str | None = None) -> None:
        """A peer's data become those of another cluster, or it begins to lie."""
        role, now = self._roles[i], time.time()
        if cluster is not None:
            role.cluster = cluster
            self._epochs.append((now, tuple(own.cluster for own in self._roles)))
        if attack is not None:
            role.attack = attack
            self._attacks.append((now, i, attack))

    def stop_peer(self, i: int, *, farewell: bool) -> None:
        """End a peer's process: at once, or, by its line's end, when it has told the others."""
        if not farewell:
            self.peers[i].kill()
        self._hang_up(self._roles[i])
        self._held = [(j, begin) for j, begin in self._held if j != i]

    def start_peer(self, i: int) -> None:
        """Start a peer's process, with whatever state it left."""
        worker, role = self.peers[i], self._roles[i]
        if worker.running and role.line is not None:
            return
        self._await_end(worker)
        self._hang_up(role)  # the end of a process that ended by itself may not have been heard yet
        with line_to_child() as (here, streams):
            worker.start(line=streams)
        here.setblocking(False)
        role.line, role.said = here, b""
        self._selector.register(here, selectors.EVENT_READ, i)
        self._say(i, Word(network=self._network))

    @staticmethod
    def _await_end(worker: ManagedProcess) -> None:
        if worker.process is not None:
            try:
                worker.process.wait(FAREWELL_SECONDS)
            except subprocess.TimeoutExpired:
                worker.kill()

    # Lines

    def _hear(self, i: int) -> None:
        """Take in what a peer says; its line ends with it."""
        role = self._roles[i]
        assert role.line is not None
        try:
            said = role.line.recv(READ_BYTES)
        except OSError:
            said = b""
        if not said:
            self._hang_up(role)
            self._let_begin()
            return
        *lines, role.said = (role.said + said).split(b"\n")
        for line in lines:
            self._begins(i, Begin.model_validate_json(line))

    def _begins(self, i: int, begin: Begin) -> None:
        """A peer is about to begin a round: what the script has for it happens."""
        self._heard += 1
        self._note_training(i, begin)
        self._awaited.discard(i)
        self._returning.pop(i, None)
        self._held.append((i, begin))
        if not self._zero and not self._awaited:
            self._open()
        self._let_begin()

    def _let_begin(self) -> None:
        """Answer the peers that wait to begin a round, unless somebody is still to come for it."""
        if not self._zero:
            return
        self._returning = {i: t for i, t in self._returning.items() if self.has(i)}
        held, self._held = self._held, []
        for i, begin in held:
            self.clock.catch_up(time.monotonic() - self._zero)
            self._director.reach(begin.t)
            if any(t <= begin.t for t in self._returning.values()):
                self._held.append((i, begin))
            elif self._director.meet(i, begin.t):
                role = self._roles[i]
                go = Go(cluster=role.cluster, attack=role.attack, slowness=role.slowness)
                self._say(i, Word(go=go))

    def _note_training(self, i: int, begin: Begin) -> None:
        if begin.samples:
            role = self._roles[i]
            due = begin.samples / self.scenario.devices[i].speed * role.slowness
            role.overrun += max(0.0, begin.seconds - due)
            self.speeds.append(begin.samples / max(begin.seconds, 1e-9))

    def _open(self) -> None:
        """Time begins."""
        self._zero, self._zero_unix = time.monotonic(), time.time()
        self._director.begin()

    def _limit(self) -> None:
        """Give every namespace its rates, where they are not emulated."""
        if not isinstance(self._isolation, Namespaces) or Aspect.BANDWIDTH in self.emulated:
            return
        for i in range(self.plan.n):
            up, down = access_rates(self._conditions, self.scenario, i)
            self._isolation.limit(i, min(up, default=math.inf), min(down, default=math.inf))

    def _change(self, network: Network) -> None:
        self._network = network
        for i in range(self.plan.n):
            self._say(i, Word(network=network))

    def _say(self, i: int, word: Word) -> None:
        line = self._roles[i].line
        if line is not None:
            with suppress(OSError):  # a peer that is gone is found out by its end of the line
                line.sendall(word.model_dump_json().encode() + b"\n")

    def _hang_up(self, role: Role) -> None:
        if role.line is not None:
            self._selector.unregister(role.line)
            role.line.close()
            role.line = None


def _let_inherit(worker: ManagedProcess, descriptor: int) -> None:
    handle = handle_of(descriptor)
    worker.command += [handover.FLAG, str(handle)]
    worker.inherits = (handle,)


def left_to_emulation(
    scenario: Scenario, isolation: Namespaces | Containers | None
) -> frozenset[Aspect]:
    """Return the link properties to emulate, because namespaces or containers do not."""
    match isolation:
        case None:
            return frozenset(Aspect)
        case Namespaces() if has_access_rates(scenario):
            return frozenset({Aspect.LATENCY})
        case _:
            return frozenset({Aspect.LATENCY, Aspect.BANDWIDTH})


def access_rates(
    conditions: Conditions, scenario: Scenario, i: int
) -> tuple[set[float], set[float]]:
    """Return the different rates, bytes a second, of peer i's sending and receiving links."""
    neighbours = linked_with(scenario, i)
    return (
        {conditions.link(i, j).up for j in neighbours},
        {conditions.link(j, i).down for j in neighbours},
    )


def has_access_rates(scenario: Scenario) -> bool:
    """Tell whether at every moment all links of a peer share one rate in each direction."""
    return all(
        len(rates) <= 1
        for conditions in _course(scenario)
        for i in range(scenario.plan.n)
        for rates in access_rates(conditions, scenario, i)
    )


def _course(scenario: Scenario) -> Iterator[Conditions]:
    """Yield the links at the start and after each change by the script, in the file's order: nobody
    knows beforehand whether a round or a second comes first."""
    conditions = scenario.conditions()
    yield conditions
    for event in scenario.script:
        if isinstance(event, AddEdge | ChangeEdge):
            conditions.change(event.edge, event.stated)
            yield conditions
        elif isinstance(event, Degrade):
            conditions.degrade(
                select(event.peers, scenario.people, ()),
                latency=event.latency,
                bandwidth=event.bandwidth,
                loss=event.loss,
            )
            yield conditions
