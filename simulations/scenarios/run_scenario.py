"""Run a scenario into a run directory: on the virtual network, in the laboratory, or live."""

from __future__ import annotations

import shutil
import tempfile
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, nullcontext
from enum import StrEnum
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any, NamedTuple

from peer.base.files.atomic import write_atomically
from peer.base.logs import warn_once
from peer.errors import UserError
from peer.learning.idle import tensors_for_file
from peer.metrics.rows import MetricRow
from peer.plan.digests import digest_of
from peer.plan.methods import METHODS
from peer.runtime.start.plan_check import check_plan
from peer.storage.run_directory import MODELS, SUMMARY, write_json
from peer.storage.runs.rows import final_rows, read_metrics
from peer.storage.runs.writer import RunWriter
from peer.system.abilities import has_linux_kernel
from peer.wording import flag
from simulations.populations.attacks import Threat
from simulations.running.launcher import NO_INPUTS, ProcessInputs
from simulations.running.maker import ComputeOptions
from simulations.running.run import PROCESSES, check_out, clear_run, keeping_rounds, wants_models
from simulations.scenarios.laboratory import LaboratoryFederation, beyond_laboratory
from simulations.scenarios.run_figures import agreement_figures, honest_figures, traffic_figures
from simulations.scenarios.spec.scenario import SCENARIO, Scenario
from simulations.scenarios.spec.user_graphs import CLUSTER
from simulations.scenarios.virtual.serial_learning import SerialLearning, check_changes_of_data

if TYPE_CHECKING:
    from simulations.scenarios.virtual.deferred_training import DeferredTraining
    from simulations.scenarios.virtual.federation import VirtualFederation

_NAT_HINT = "use --netns for real routers, or --backend processes"
LIMITLESS = 1e9
"""Samples a second that no machine trains."""


class Isolation(StrEnum):
    """How the real peers of a scenario are separated."""

    PROCESSES = "real processes"
    NAMESPACES = "network namespaces"
    CONTAINERS = "containers"


Progress = Callable[[MetricRow], None]
"""Told every round that a peer finishes."""


def run_scenario(
    scenario: Scenario,
    out: Path,
    *,
    compute: ComputeOptions | None = None,
    workers: int | None = None,
    evaluate_every: int = 1,
    progress: Progress | None = None,
    models: bool | None = None,
    overwrite: bool = False,
    in_laboratory: bool = False,
) -> dict[str, Any]:
    """Run `scenario` on the virtual network; return the summary of the run in `out`.

    `compute` and `workers` say what the learning is computed with, as for the laboratory;
    `models` and `overwrite` are those of `run_population`. Rows have virtual seconds since the
    beginning as their time. Beside the usual figures the summary has `virtual_s`, the end of the
    last round; `bytes_lost`, payload that was sent and did not arrive; where peers lie, the
    accuracies of those that do not; and the `agreement_figures`. Raises UserError before anything
    runs when it cannot be run, or `out` holds a finished run that it was not told to overwrite.

    A run `in_laboratory` is in lockstep, without time or a network. Its summary has no `virtual_s`,
    its rows have the computation's seconds as their time, and what is `beyond_laboratory` is
    refused.
    """
    compute = compute or ComputeOptions()
    check_virtual(scenario, compute, in_laboratory=in_laboratory)
    plan = scenario.plan
    check_out(out, overwrite=overwrite)
    began = time.monotonic()
    last: dict[int, MetricRow] = {}
    with (
        _learning(scenario, compute, workers) as learning,
        RunWriter(clear_run(out, overwrite=overwrite), plan) as writer,
    ):
        write_atomically(out / SCENARIO, scenario.to_toml())
        make = LaboratoryFederation if in_laboratory else make_federation
        federation = make(scenario, learning, evaluate_every=evaluate_every)
        for metric, topology in federation.run():
            writer.append(metric, topology)
            last[metric.index] = metric
            if progress is not None:
                progress(metric)
        if wants_models(plan, models):
            marks = compute.model_marks(plan)
            for peer in federation.peers:
                if peer.index in last:
                    learner = learning.learners[peer.index]
                    writer.write_model(
                        peer.index,
                        tensors_for_file(learner, peer.model, with_state=plan.final.with_state),
                        marks,
                    )
        sent = sum(peer.sent for peer in federation.peers)
        received = sum(peer.received for peer in federation.peers)
        ends = final_rows(last.values())
        extra = {
            "scenario": scenario.name,
            **traffic_figures(plan, sent=sent, received=received, lost=federation.lost),
            "products": compute.precision,
            **honest_figures(plan, ends),
            **agreement_figures(scenario, federation.consensus, ends),
        }
        if not in_laboratory:
            extra["virtual_s"] = round(max((row.time for row in ends), default=0.0), 3)
        extra |= _origin(scenario, compute)
        return writer.write_summary(wall_s=time.monotonic() - began, extra=extra)


def _origin(scenario: Scenario, compute: ComputeOptions) -> dict[str, Any]:
    """Return what a summary says of the code and the graph, where the plan does not tell them."""
    labels = {"compute": compute.label(scenario.plan), "graph": graph_digest(scenario)}
    of_app = compute.sources.flower.summary if compute.sources.flower else {}
    return of_app | {key: label for key, label in labels.items() if label}


def _learning(
    scenario: Scenario, compute: ComputeOptions, workers: int | None
) -> AbstractContextManager[DeferredTraining]:
    from simulations.scenarios.virtual.deferred_training import EngineLearning

    if compute.needs_learners or scenario.plan.training.hold_out:
        return nullcontext(SerialLearning(scenario, compute))
    return EngineLearning(scenario, compute, workers=workers)


def check_virtual(
    scenario: Scenario, compute: ComputeOptions, *, in_laboratory: bool = False
) -> None:
    """Raise UserError for what `run_scenario` cannot run. Warn where it ignores the graph."""
    if in_laboratory and (cause := beyond_laboratory(scenario)) is not None:
        raise UserError(
            f"the laboratory has only synchronous rounds, and cannot run {cause}",
            "leave that out, or take " + flag("backend", "virtual"),
        )
    plan = scenario.plan
    refuse_threat(compute)
    compute.check(plan)
    _check_attacks(scenario)
    check_changes_of_data(scenario, compute.sources)
    if scenario.has_nat:
        raise UserError("the virtual network has no NAT", _NAT_HINT)
    if compute.reference:
        raise UserError("the virtual network computes with the engine")
    if compute.device != "cpu":
        from peer.compute.device import find_device

        find_device(compute.device)
    _warn_of_unused_edges(scenario)


def _warn_of_unused_edges(scenario: Scenario) -> None:
    from simulations.scenarios.applied_mixing import warn_of_planned_bias  # it imports scipy

    plan = scenario.plan
    if scenario.topology.kind == "complete" and not scenario.rewires:
        return
    warn_of_planned_bias(scenario)
    if scenario.is_weighted and plan.method in METHODS.keys() - {"dpsgd", "local"}:
        warn_once(f"{plan.method} ignores the edges' weight; dpsgd mixes by it")
    if plan.traits.is_central:
        warn_once(f"{plan.method} uses no edge of the graph: every peer reaches its coordinator")
    elif (plan.has_sums or plan.by_sums) and not plan.traits.is_alone:
        warn_once(f"the masked sums of {plan.method} do not keep to the edges of the graph")


def _check_attacks(scenario: Scenario) -> None:
    for attack in sorted({attack for *_, attack in scenario.states if attack is not None}):
        Threat(attack).check_method(scenario.plan.method)


def refuse_threat(compute: ComputeOptions) -> None:
    """Raise UserError if the options name an attack."""
    if compute.threat is not None:
        hint = "a scenario says for itself who attacks, in [peers] or in a class of peers"
        raise UserError("--attack is for plans", hint)


def graph_digest(scenario: Scenario) -> str:
    """Return 12 hex digits of a graph that has directions or attributes, and "" of any other."""
    if len(scenario.graphs) > 1:
        return digest_of({"graphs": [sorted(own.edges(data=True)) for own in scenario.graphs]})[:12]
    graph = scenario.graph
    clusters = sorted((i, str(data[CLUSTER])) for i, data in graph.nodes.items() if CLUSTER in data)
    if not (graph.is_directed() or clusters or any(data for *_, data in graph.edges(data=True))):
        return ""
    edges = sorted(graph.edges(data=True))
    return digest_of({"directed": graph.is_directed(), "edges": edges, "clusters": clusters})[:12]


def make_federation(
    scenario: Scenario, learning: DeferredTraining, *, evaluate_every: int = 1
) -> VirtualFederation[Any]:
    """Return the virtual federation of a scenario: with a coordinator where its method has one."""
    if scenario.plan.traits.is_central:
        from simulations.scenarios.virtual.coordinated_federation import CoordinatedFederation

        return CoordinatedFederation(scenario, learning, evaluate_every=evaluate_every)
    from simulations.scenarios.virtual.gossip_federation import GossipFederation

    return GossipFederation(scenario, learning, evaluate_every=evaluate_every)


def check_processes(
    scenario: Scenario, inputs: ProcessInputs, isolation: Isolation = Isolation.PROCESSES
) -> None:
    """Raise UserError for what real peers cannot run, or this machine cannot hold."""
    from simulations.scenarios.real.processes import check_real

    plan = scenario.plan
    check_real(scenario)
    check_changes_of_data(scenario, inputs.sources)
    if inputs.sources.flower is not None:
        assert inputs.sources.flower.flags  # they refuse an app that only this program has
    check_plan(plan, data=inputs.sources.texts.data)
    _check_attacks(scenario)
    # Elsewhere than on Linux, containers have the memory of a virtual machine.
    are_here = isolation is not Isolation.CONTAINERS or has_linux_kernel()
    inputs.check(plan, peers=plan.n - len(scenario.absent) if are_here else 0, forked=False)
    if isolation is Isolation.CONTAINERS and inputs != NO_INPUTS:
        raise UserError(
            "--flower, --data, --model and --import name what is on this machine: containers do "
            "not see it",
            "use --backend processes or --netns",
        )
    if isolation is Isolation.CONTAINERS and scenario.has_nat:
        raise UserError("the containers of a scenario have no NAT", _NAT_HINT)
    _warn_of_unused_edges(scenario)


def run_real(
    scenario: Scenario,
    out: Path,
    *,
    isolation: Isolation = Isolation.PROCESSES,
    inputs: ProcessInputs = NO_INPUTS,
    progress: Progress | None = None,
    on_present: Callable[[int], None] = lambda _: None,
    evaluate_every: int = 1,
    models: bool | None = True,
    overwrite: bool = False,
) -> dict[str, Any]:
    """Run `scenario` on real processes of this machine; return the summary of the run in `out`.

    `inputs`: what the processes get beside the scenario. Logs and the state of every process stay
    in `out`/processes, those of a failed run too. Rows have seconds since the beginning as their
    time. The summary is that of `run_scenario`, with `real_s` for `virtual_s`, and with what
    `RealFederation.told` adds. Raises FederationError when a process fails, UserError before any
    starts when none could run the plan, or `out` holds a finished run that it was not told to
    `overwrite`. `on_present` is told how many peers have joined.
    """
    from simulations.scenarios.real import handover
    from simulations.scenarios.real.containers import Containers
    from simulations.scenarios.real.namespaces import Namespaces
    from simulations.scenarios.real.processes import RealFederation

    plan = scenario.plan
    check_processes(scenario, inputs, isolation)
    check_out(out, overwrite=overwrite)
    made: Namespaces | Containers | None = None
    if isolation is Isolation.NAMESPACES:
        made = Namespaces(plan.n, [own.nat for own in scenario.devices])
    elif isolation is Isolation.CONTAINERS:
        made = Containers(plan.n)
    with ExitStack() as stack:
        handed = handover.NOTHING
        if isolation is not Isolation.CONTAINERS:  # they inherit no descriptor
            handed = stack.enter_context(handover.offered(plan, inputs))
        clear_run(out, overwrite=overwrite)
        stack.enter_context(made or nullcontext())
        federation = RealFederation(
            scenario, out / PROCESSES, made,
            inputs=inputs, handed=handed, evaluate_every=evaluate_every,
        )  # fmt: skip
        federation.on_present = on_present
        with keeping_rounds(federation, out), federation:
            federation.play(lambda _, row: progress(row) if progress is not None else None)
    summary = federation.collect(out)
    if not wants_models(plan, models):
        shutil.rmtree(out / MODELS, ignore_errors=True)
    rows = read_metrics(out)
    last = final_rows(rows)
    sent, received = summary["bytes_sent"], summary["bytes_received"]
    summary |= {
        **traffic_figures(plan, sent=sent, received=received, lost=max(0, sent - received)),
        "products": "float32",
        "real_s": round(max(row.time for row in rows), 3),
        **honest_figures(plan, last),
        **agreement_figures(scenario, federation.measurements.consensus, last),
        **_origin(scenario, ComputeOptions(sources=inputs.sources)),
    }
    write_atomically(out / SCENARIO, scenario.to_toml())
    write_json(out / SUMMARY, summary)
    return summary


class Speeds(NamedTuple):
    """How many samples a second each peer trains while all do: the median, and the slowest."""

    median: float
    slowest: float


def calibrate(scenario: Scenario, *, rounds: int = 6) -> Speeds:
    """Return how fast peers of `scenario` train on this machine, all at a time, each a process.

    They run for so many rounds (2 at least), as fast as they can, over links without a limit.
    Raises as `run_real` does.
    """
    from simulations.scenarios.real.processes import RealFederation

    unhindered = {"links": {}, "peers": {"speed": LIMITLESS}, "churn": {}, "script": []}
    if graph_digest(scenario):  # slow edges would add nothing
        unhindered["topology"] = {"kind": "complete"}
    free = scenario.changed({"plan.rounds": rounds, **unhindered})
    check_plan(free.plan)
    NO_INPUTS.check(free.plan, forked=False)
    with tempfile.TemporaryDirectory(prefix="panmesh-") as directory:
        federation = RealFederation(free, Path(directory) / PROCESSES)
        with federation:
            federation.play()
    return Speeds(median(federation.speeds), min(federation.speeds))
