"""Run a plan into a run directory: by real processes, or in the laboratory."""

from __future__ import annotations

import shutil
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pydantic import ValidationError

from bootstrap.coordinator.store import FILE as COORDINATOR
from bootstrap.methods.cfl.tree_store import TREE, TreeStore
from bootstrap.methods.exchanges import ClusterRounds
from bootstrap.registry.index_registry import FILE as REGISTRY
from peer.errors import FederationError, UserError
from peer.metrics.rows import MetricRow, TopologyRow
from peer.plan import Plan
from peer.plan.catalog import CUSTOM
from peer.plan.mistakes import describe, meant_key
from peer.runtime.start.plan_check import check_plan
from peer.storage.run_directory import INTERRUPTED, METRICS, PLAN, SUMMARY, read_json
from peer.storage.runs.rows import final_rows, read_metrics, read_topology
from peer.storage.runs.writer import RunWriter
from peer.storage.state import IDENTITY
from peer.system.limits import cores
from peer.views.terminal import FederationView
from peer.wording import flag
from simulations.populations.central import CentralPopulation
from simulations.populations.lockstep import Population, Row
from simulations.running.checkpoints import Checkpoints, discard_checkpoint, has_checkpoint
from simulations.running.launcher import (
    NO_INPUTS,
    FederationProcesses,
    ProcessInputs,
    started_forks,
)
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.plans import simulated

if TYPE_CHECKING:
    from simulations.populations.attacks import Threat

PROCESSES = "processes"
SITES = "sites.json"
"""The file by which the directory of `simulate sites` is known."""
STATES = (IDENTITY, COORDINATOR, REGISTRY)
"""Files by which the state directory of a peer, a coordinator or a bootstrap node is known."""
MAX_MODELS = 100
"""Peers of a run up to which it leaves their final models, unless told otherwise."""
START_SECONDS = 120.0
ROUND_SECONDS = 60.0
"""A federation is given up after the time for its start and so much for each round."""
PEERS_A_CORE = 10
"""[choice] Where more peers share a core, these times grow in proportion."""

OnRow = Callable[[MetricRow], None]
Progress = Callable[[str, int], None]
"""Told the method and the round that has just ended."""


def changed(plan: Plan, changes: Mapping[str, Any]) -> Plan:
    """Return `plan` with other values of dotted keys (matching.k); None leaves a key as it is.

    Raises UserError when the result is not a valid plan.
    """
    table = plan.model_dump(exclude_none=True)
    if "method" not in plan.model_fields_set:  # another model may have another default
        del table["method"]
    if not plan.n and changes.get("n"):
        # The quorum of an open membership would let the first peers run ahead of the others.
        table.pop("min_peers", None)
    if isinstance(plan.until, int) and isinstance(rounds := changes.get("rounds"), int):
        table["until"] = max(plan.until, rounds)
    if changes.get("epsilon") and not changes.get("share"):
        del table["share"]  # epsilon implies it
    for key, value in changes.items():
        *path, last = key.split(".")
        part = table
        for name in path:
            part = part.setdefault(name, {})
            if not isinstance(part, dict):
                raise UserError(f"{key}: {name} is no table of the plan", option="plan", value=key)
        if value is not None:
            part[last] = value
    try:
        return Plan.model_validate(table)
    except ValidationError as error:
        key = ".".join(map(str, error.errors()[0]["loc"]))
        hint = meant_key(error, Plan)
        raise UserError(describe(error), hint, option="plan", value=key or None) from None


def check_out(out: Path, *, overwrite: bool = False) -> None:
    """Raise UserError when a run must not be written to `out`.

    The rule for all runs: a directory that is no run stays, and so does a finished run, unless told
    to `overwrite` it. An unfinished run is resumed or replaced.
    """
    if not out.exists():
        return
    plans = (out / PLAN, out / PROCESSES / PLAN)
    hint = "name another with " + flag("out")
    if not out.is_dir() or (not any(plan.is_file() for plan in plans) and any(out.iterdir())):
        raise UserError(f"{out} exists and is not a run directory", hint)
    if (out / SITES).exists():
        raise UserError(f"{out} holds the results of simulate sites", hint)
    if any((out / file).exists() for file in STATES):
        raise UserError(f"{out} is the state directory of a node", hint)
    if not overwrite and is_finished(out):
        was = read_json(out / SUMMARY)
        raise UserError(
            f"{out} holds a finished run: {was.get('method')}, n = {was.get('n')}, "
            f"{was.get('rounds')} rounds, seed {was.get('seed')}",
            "name another directory with "
            + flag("out")
            + ", or replace the run with "
            + flag("overwrite", True),
        )


def is_finished(run: Path) -> bool:
    """Tell whether a run directory holds a run that came to its end."""
    return (run / SUMMARY).is_file() and not read_json(run / SUMMARY).get(INTERRUPTED)


def kept_in(out: Path) -> str:
    """Return what the directory of an interrupted run holds, and how to go on."""
    if is_finished(out):
        return f"{out} holds a finished run, and simulate report {out} draws it"
    kept = "no round was finished"
    if (out / METRICS).is_file() and (out / METRICS).stat().st_size:
        kept = f"the finished rounds stay, and simulate report {out} draws them"
    if has_checkpoint(out):
        return f"{kept}; repeat the command, without " + flag("overwrite", True) + ", to resume"
    return f"{kept}; the same command starts anew"


def clear_run(out: Path, *, overwrite: bool = False) -> Path:
    """Remove an earlier run from `out`, and return it. Raises UserError as `check_out` does."""
    check_out(out, overwrite=overwrite)
    if out.exists():
        shutil.rmtree(out)
    return out


def crowding(n: int) -> float:
    """Return how many times the usual time n processes are given on this machine's cores."""
    return max(1.0, n / (PEERS_A_CORE * cores()))


def time_allowed(plan: Plan) -> float:
    """Return the seconds after which the real processes of a plan are given up."""
    return (START_SECONDS + ROUND_SECONDS * plan.rounds) * crowding(plan.n)


def run_processes(
    plan: Plan,
    out: Path,
    *,
    inputs: ProcessInputs = NO_INPUTS,
    overwrite: bool = False,
    extra: Mapping[str, Any] | None = None,
    on_row: OnRow | None = None,
) -> dict[str, Any]:
    """Run `plan` by real processes with a live table; return the summary of the run in `out`.

    `inputs`: what processes get beside the plan. Logs and state of every process stay in
    `out`/processes, also of a failed run; after Ctrl-C `out` holds the rounds until then. `extra`
    is added to the summary. `on_row` is told every row of metrics. Raises FederationError when a
    process fails, UserError before any starts when the plan cannot be run, or `out` holds a
    finished run (see `overwrite`).
    """
    plan = simulated(plan)
    check_plan(plan, central=True, data=inputs.sources.texts.data)
    view = FederationView(plan)

    def tell(_: object, row: MetricRow) -> None:
        view.update(row)
        if on_row is not None:
            on_row(row)

    shown = inputs.dry_run(plan)
    with closing(started_forks(plan, out / PROCESSES, inputs.sources.texts.data, shown)) as forks:
        inputs.check(plan)
        clear_run(out, overwrite=overwrite)
        federation = FederationProcesses(
            plan,
            out / PROCESSES,
            peer_flags=inputs.peer_flags,
            bootstrap_flags=inputs.bootstrap_flags,
            forks=forks,
            shown=shown,
        )
        federation.on_present = view.present
        with keeping_rounds(federation, out), view, federation:
            federation.wait(time_allowed(plan), on_row=tell)
    of_app = inputs.sources.flower.summary if inputs.sources.flower else {}
    return federation.collect(out, extra={**of_app, **(extra or {})})


@contextmanager
def keeping_rounds(federation: FederationProcesses, out: Path) -> Iterator[None]:
    """After Ctrl-C in the block, merge the rounds until then into the run directory `out`."""
    try:
        yield
    except KeyboardInterrupt:
        with suppress(FederationError):  # ended before anybody had finished a round
            federation.collect(out, extra={INTERRUPTED: True})
        raise


def run_population(
    plan: Plan,
    out: Path,
    *,
    maker: PopulationMaker | None = None,
    evaluate_every: int = 1,
    progress: Progress | None = None,
    models: bool | None = None,
    overwrite: bool = False,
    on_row: OnRow | None = None,
    inputs: str | None = None,
) -> dict[str, Any]:
    """Run `plan` by the engine, or by what `maker` makes; return the summary of the run in `out`.

    A given `maker` stays open. `models`: whether to write every peer's final model (by default up
    to MAX_MODELS). `on_row` is told every new row of metrics. With a fingerprint of its `inputs`, a
    long run keeps a checkpoint, and resumes from one of the same inputs.

    In the summary, `bytes_moved` counts models and evidence, each byte once; `products` is their
    precision; under an attack, `chosen` is the share of attackers among honest peers' neighbours.
    Raises UserError before anything runs when the plan cannot be run, or `out` holds a finished run
    (see `overwrite`).
    """
    plan = simulated(plan)
    compute = ComputeOptions() if maker is None else maker.compute
    compute.check(plan)
    threat = compute.threat_to(plan)
    attackers = [] if threat is None else threat.attackers(plan)
    check_out(out, overwrite=overwrite)
    with ExitStack() as stack:
        making = stack.enter_context(PopulationMaker()) if maker is None else maker
        # What cannot be trained is refused here: nothing is written, and an earlier run stays.
        population = making.make(plan)
        # Its clock starts only now, or the first run of a study would pay for starting the engine.
        checkpoints = Checkpoints(population, out, inputs)
        if not checkpoints.resume():
            clear_run(out, overwrite=overwrite)
        writer = stack.enter_context(RunWriter(out, plan))
        last = final_rows(read_metrics(out))
        taken: Counter[int] = Counter()  # how often honest peers have averaged with each peer
        for topology in read_topology(out):
            if topology.index not in attackers:
                taken.update(topology.neighbours)
        rounds = population.run(evaluate_every=evaluate_every)
        for rows in metric_rows(rounds, plan.n, attackers, before=last):
            for metric, topology in rows:
                writer.append(metric, topology)
                if on_row is not None:
                    on_row(metric)
                if not metric.attacker:
                    taken.update(topology.neighbours)
            last = [metric for metric, _ in rows]
            checkpoints.after_round()
            if progress is not None:
                progress(plan.method, population.t)
        _keep_tree(population, out)
        if wants_models(plan, models):
            marks = making.export_marks(plan)
            for i, model in enumerate(population.exported):
                writer.write_model(i, population.tensors(i, model), marks)
            for i, model in enumerate(population.models if _has_common_network(plan) else ()):
                writer.write_common(i, population.manifest.unflatten(model), marks)
        extra: dict[str, Any] = {**traffic(plan, last), "products": compute.precision}
        extra |= making.crossing
        extra |= compute.sources.flower.summary if compute.sources.flower else {}
        if threat is not None:
            chosen = sum(taken[j] for j in attackers) / taken.total() if taken else None
            extra |= {"attack": threat.label, "attackers": attackers, "chosen": chosen}
            extra |= _harm(plan, threat, population, compute)
        summary = writer.write_summary(wall_s=checkpoints.seconds, extra=extra)
    discard_checkpoint(out)
    return summary


def _has_common_network(plan: Plan) -> bool:
    """Tell whether the sites share the whole of a user's module."""
    is_shared = not (plan.traits.is_alone or plan.epsilon or plan.keeps_part_of_network)
    return plan.model == CUSTOM and is_shared


def wants_models(plan: Plan, models: bool | None) -> bool:
    """Tell whether a run leaves its peers' models: as told, else those of few peers."""
    return plan.n <= MAX_MODELS if models is None else models


def _harm(
    plan: Plan, threat: Threat, population: Population, compute: ComputeOptions
) -> dict[str, float]:
    """Return what an attack did beside costing accuracy: the success of a backdoor."""
    if threat.attack != "backdoor":
        return {}
    from simulations.populations.attacks import backdoor_success

    attackers = threat.attackers(plan)
    honest = [i for i in range(plan.n) if i not in attackers]
    rate = backdoor_success(
        plan, population.exported, honest,
        sources=compute.sources, device=compute.device, tensors=population.tensors,
    )  # fmt: skip
    return {"backdoor": rate}


def _keep_tree(population: Population, out: Path) -> None:
    """Write the parameter tree to the run directory, if CFL has grown one."""
    if isinstance(population, CentralPopulation) and isinstance(population.method, ClusterRounds):
        store = TreeStore(out / TREE, population.plan.digest)
        store.save(population.method.server.tree, population.t)


def metric_rows(
    rounds: Iterable[list[Row]],
    n: int,
    attackers: Sequence[int] = (),
    *,
    before: Iterable[MetricRow] = (),
) -> Iterator[list[tuple[MetricRow, TopologyRow]]]:
    """Yield the rows of every round of a population, by index, their bytes summed up.

    The sums of a resumed run go on from the rows of the round `before`.
    """
    received, sent = [0] * n, [0] * n
    for metric in before:
        received[metric.index], sent[metric.index] = metric.payload_received, metric.payload_sent
    for rows in rounds:
        pairs = []
        for row in rows:
            index = row["index"]
            received[index] += row["payload_received"]
            sent[index] += row.get("payload_sent", 0)
            metric = MetricRow.model_validate(
                {
                    **row,
                    "bag_size": row.get("bag_size", len(row["bag"])),
                    "payload_received": received[index],
                    "payload_sent": sent[index],
                    "time": time.time(),
                    "attacker": index in attackers,
                }
            )
            pairs.append((metric, TopologyRow.model_validate(row)))
        yield pairs


def traffic(plan: Plan, last: Sequence[MetricRow]) -> dict[str, int]:
    """Return the byte counts that a population's rows do not contain.

    Rows of gossip count received bytes only: nothing is lost, so as many were sent.
    """
    received = sum(metric.payload_received for metric in last)
    if not plan.traits.is_central:
        return {"bytes_sent": received, "bytes_moved": received}
    sent = sum(metric.payload_sent for metric in last)
    return {"bytes_sent": sent, "bytes_moved": sent + received}
