"""The options of the `simulate` commands, each written once, and the application that they join."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from peer.base.user_code import import_module
from peer.cli.parsing import Commands
from peer.plan.catalog import OWN

if TYPE_CHECKING:
    from peer.plan import Plan
    from simulations.populations.attacks import Threat
    from simulations.running.maker import ComputeOptions
    from simulations.running.ray_cluster import RayOptions

app = Commands(
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    help="Try a federation of your PyTorch module, Flower app or table on one machine.\n\nA plan "
    "says what the peers learn, and how. It runs as real processes, or faster in the laboratory, "
    "which trains all peers together without a network. A scenario adds a simulated network and "
    "failures to a plan.",
)


class Backend(StrEnum):
    """What a plan is run by."""

    PROCESSES = "processes"
    LABORATORY = "laboratory"
    ONE_PROCESS = "one-process"
    VIRTUAL = "virtual"
    DOCKER = "docker"


class ComputeDevice(StrEnum):
    """Where the laboratory computes."""

    CPU = "cpu"
    CUDA = "cuda"
    MPS = "mps"
    AUTO = "auto"

    @property
    def resolved(self) -> str:
        """The name of a device: auto is a GPU of CUDA's if this machine has one."""
        if self is not ComputeDevice.AUTO:
            return self.value
        from peer.compute.device import resolved_device

        return resolved_device(self.value)


class Precision(StrEnum):
    """The precision of the laboratory's matrix products."""

    FLOAT32 = "float32"
    BFLOAT16 = "bfloat16"


_attack = partial(typer.Option, rich_help_panel="Attacks")
_flower = partial(typer.Option, rich_help_panel="Flower apps")
_ray = partial(typer.Option, rich_help_panel="Several machines")
PlanFile = Annotated[
    Path, typer.Argument(help="Plan file, or the name of one that simulate list shows.")
]
ScenarioFile = Annotated[
    Path, typer.Argument(help="Scenario file, or the name of one that simulate list shows.")
]
DataSpec = Annotated[
    str | None,
    typer.Option(help="Data to split among the peers, instead of the plan's.", metavar="SPEC"),
]
ModelSpec = Annotated[
    str | None,
    typer.Option(
        help="A pretrained model, hf:NAME (may download it) or hf:FOLDER; or MODULE:FUNCTION "
        "that makes the model of a plan with model = custom."
    ),
]
TaskSpec = Annotated[
    str | None,
    typer.Option(
        help="classification, regression, language-model or MODULE:NAME, instead of the plan's."
    ),
]
StepSpec = Annotated[
    str | None,
    typer.Option(help="Your training step: train(module, loader, t).", metavar="MODULE:FUNCTION"),
]
EvaluateSpec = Annotated[
    str | None,
    typer.Option(help="Your evaluation: evaluate(module, loader).", metavar="MODULE:FUNCTION"),
]
FlowerSpec = Annotated[
    Path | None,
    _flower(
        help="Folder of a Flower app, its script, or MODULE:NAME of its client, in place of "
        "--data and --model.",
        metavar="DIR",
    ),
]
RunConfig = Annotated[
    list[str] | None,
    _flower(help="Values for its run config, or a TOML file; repeatable.", metavar="KEY=VALUE"),
]
NodeConfig = Annotated[
    list[str] | None,
    _flower(help="Every peer's node config; {index} is its number.", metavar="KEY=VALUE"),
]
MetricName = Annotated[
    str | None, typer.Option(help="The number that decides, instead of the plan's.", metavar="NAME")
]
Direction = Annotated[
    str | None, typer.Option(help="Whether that number is better high or low.", metavar="max|min")
]
Exact = Annotated[
    bool,
    typer.Option("--exact", help="Train one peer at a time: slower, but identical to live peers."),
]
OnDevice = Annotated[ComputeDevice, typer.Option(help="Where to compute.")]
InPrecision = Annotated[
    Precision,
    typer.Option(
        help="Precision of matrix products in the laboratory; bfloat16 is faster but coarser."
    ),
]
EvaluateEvery = Annotated[
    int | None, typer.Option(help="Rounds between evaluations; a 20th of all if not given.", min=1)
]
Overwrite = Annotated[bool, typer.Option("--overwrite", help="Replace a finished run in --out.")]
Again = Annotated[
    bool, typer.Option("--overwrite", help="Repeat finished runs instead of reusing them.")
]
Modules = Annotated[
    list[str] | None,
    typer.Option(
        "--import", help="Module with methods or metrics of your own; repeatable.", metavar="MODULE"
    ),
]
PlanOrScenario = Annotated[
    Path | None,
    typer.Argument(
        help="Plan or scenario file, or a name that simulate list shows; optional with --flower."
    ),
]
Rounds = Annotated[int | None, typer.Option(help="Rounds, instead of the plan's.")]
Peers = Annotated[int | None, typer.Option(help="Peers, instead of the plan's n.")]
Seeds = Annotated[str, typer.Option(help="Seeds, as 0,1,2 or 0-9.")]
Overrides = Annotated[
    list[str] | None,
    typer.Option(
        "--set", help="Set a key of the plan in all runs; repeatable.", metavar="KEY=VALUE"
    ),
]
Track = Annotated[
    list[str] | None,
    typer.Option(
        "--track",
        help="Also log scores to tensorboard:DIR, mlflow:URI or wandb:PROJECT; repeatable.",
        metavar="KIND:PLACE",
    ),
]


@dataclass(frozen=True)
class AttackFlags:
    """The flags that say who attacks, and how strongly."""

    attackers: Annotated[
        float, _attack(help="Share of attackers in every cluster.", metavar="SHARE")
    ] = 0.2
    attack_scale: Annotated[
        float | None, _attack(help="Strength of the attack; its own default if not given.")
    ] = None
    feign: Annotated[
        bool,
        _attack(
            "--feign", help="Attackers are compared by an honest update, but send a harmful model."
        ),
    ] = False

    def threat(self, attack: str) -> Threat:
        """Return the threat of an attack by its name. Raises UserError."""
        from simulations.populations.attacks import Threat

        return Threat(attack, self.attackers, self.attack_scale, self.feign)


@dataclass(frozen=True)
class SourceFlags:
    """The flags that name the user's data and code."""

    data: DataSpec = None
    model: ModelSpec = None
    task: TaskSpec = None
    train: StepSpec = None
    evaluate: EvaluateSpec = None
    metric: MetricName = None
    direction: Direction = None
    modules: Modules = None
    flower: FlowerSpec = None
    run_config: RunConfig = None
    node_config: NodeConfig = None


@dataclass(frozen=True)
class ComputeFlags(SourceFlags):
    """The flags that say with which data, model and engine a plan is run."""

    exact: Exact = False
    device: OnDevice = ComputeDevice.CPU
    precision: InPrecision = Precision.FLOAT32
    attack: Annotated[
        str | None, _attack(help="Laboratory: an attack by some peers, such as sign-flip.")
    ] = None

    def resolve(self, attackers: AttackFlags) -> tuple[ComputeOptions, dict[str, Any]]:
        """Import the modules; return the options, and the changes to the plan. Raises UserError."""
        from peer.base.sources import Sources
        from peer.data.pretrained.base import planned_model
        from peer.learning.flower.build import simulated_app
        from peer.learning.task_check import measure_keys, task_kind
        from simulations.running.maker import ComputeOptions

        import_methods(self.modules)
        threat = None if self.attack is None else attackers.threat(self.attack)
        kind = None if self.task is None else task_kind(self.task)
        sources = Sources(
            data=self.data,
            model=self.model,
            task=self.task if kind == "custom" else None,
            step=self.train,
            evaluate=self.evaluate,
            flower=simulated_app(self.flower, self.run_config, self.node_config),
        )
        compute = ComputeOptions(
            exact=self.exact,
            device=self.device.resolved,
            sources=sources,
            threat=threat,
            precision=self.precision.value,
        )
        data = None if self.data is None else OWN  # no run says that it had the plan's
        changes = {"task.kind": kind, "model": planned_model(self.model), "data": data}
        return compute, changes | measure_keys(self.metric, self.direction)


@dataclass(frozen=True)
class RayFlags:
    """The flags that name a Ray cluster."""

    ray: Annotated[
        str | None,
        _ray(
            help="Run on a Ray cluster: HOST:PORT or ray://HOST:PORT. Without an address, use "
            "RAY_ADDRESS or this machine's cluster, or start one. It needs panmesh[ray].",
            metavar="[ADDRESS]",
        ),
    ] = None
    ray_cores: Annotated[int, _ray(min=1, help="With --ray: cores of each run.")] = 1
    ray_wait: Annotated[
        int,
        _ray(
            min=0,
            help="With --ray: how long to wait for a cluster that scales up to add nodes.",
            metavar="SECONDS",
        ),
    ] = 0

    def options(
        self, compute: ComputeOptions | None = None, modules: Sequence[str] | None = None
    ) -> RayOptions | None:
        """Return the cluster for runs with `compute` and `modules`; None without --ray."""
        from peer.data.pretrained.base import planned_model
        from simulations.running.ray_cluster import RayOptions

        if self.ray is None:
            return None
        imports, gpus = [*(modules or [])], 0
        if compute is not None:
            _, model, *functions = compute.sources.texts
            paths = [None if planned_model(model) else model, *functions]
            imports += [path.partition(":")[0] for path in paths if path]
            gpus = int(compute.device == "cuda")
        return RayOptions(self.ray, self.ray_cores, gpus, tuple(imports), wait=self.ray_wait)


def plan_argument(given: Path) -> Plan:
    """Return the plan of a `PlanOrScenario` that is no scenario. Raises UserError."""
    from simulations.running.plans import load_plan
    from simulations.scenarios.spec.scenario import shipped

    return load_plan(given, others=[own.name for own in shipped()])


def import_methods(modules: list[str] | None) -> None:
    """Import modules that register methods. Raises UserError when one cannot be imported."""
    for name in modules or []:
        import_module(name, "--import")
