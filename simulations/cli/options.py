"""The options of the `simulate` commands, each written once, and the application that they join."""

from __future__ import annotations

from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from peer.base.user_code import import_module
from peer.cli.parsing import VERSION_HELP, Commands

if TYPE_CHECKING:
    from peer.plan import Plan
    from simulations.populations.attacks import Threat
    from simulations.running.ray_cluster import RayOptions

app = Commands(
    epilog=VERSION_HELP,
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    help="Federations on one machine: run them, compare them, draw them.",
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
    AUTO = "auto"

    @property
    def resolved(self) -> str:
        """cpu or cuda: auto is a GPU if this machine has one."""
        if self is not ComputeDevice.AUTO:
            return self.value
        from peer.compute.device import resolved_device

        return resolved_device(self.value)


class Precision(StrEnum):
    """What the laboratory's products take."""

    FLOAT32 = "float32"
    BFLOAT16 = "bfloat16"


PlanFile = Annotated[
    Path, typer.Argument(help="Plan file, or the name of one that simulate list shows.")
]
ScenarioFile = Annotated[
    Path, typer.Argument(help="Scenario file, or the name of one that simulate list shows.")
]
DataSpec = Annotated[
    str | None,
    typer.Option(help="Data to deal to the peers, instead of the plan's.", metavar="SPEC"),
]
ModelPath = Annotated[
    str | None,
    typer.Option(
        help="hf:NAME (may download it) or hf:FOLDER, instead of the plan's; or "
        "MODULE:FUNCTION, the factory of a custom plan."
    ),
]
TaskName = Annotated[
    str | None,
    typer.Option(
        help="classification, regression, language-model or MODULE:NAME, instead of the plan's."
    ),
]
Exact = Annotated[
    bool,
    typer.Option("--exact", help="Train one peer at a time: bit by bit as live peers, slower."),
]
OnDevice = Annotated[ComputeDevice, typer.Option(help="Where to compute.")]
InPrecision = Annotated[
    Precision,
    typer.Option(help="What the laboratory's products take: bfloat16 is faster and rounds more."),
]
AttackName = Annotated[
    str | None,
    typer.Option("--attack", help="What some peers do, in the laboratory (simulate attacks)."),
]
EvaluateEvery = Annotated[
    int | None,
    typer.Option(help="Rounds from one evaluation to the next; a 20th of all if not given.", min=1),
]
Attackers = Annotated[
    float, typer.Option("--attackers", help="Share of every cluster that attacks.", metavar="SHARE")
]
AttackScale = Annotated[
    float | None, typer.Option(help="How strongly; the attack's usual if not given.")
]
Feign = Annotated[
    bool, typer.Option("--feign", help="Attackers lie about g, which nobody can check.")
]
Overwrite = Annotated[
    bool, typer.Option("--overwrite", help="Replace a finished run, which stays otherwise.")
]
Again = Annotated[
    bool, typer.Option("--overwrite", help="Run again what is finished, which counts otherwise.")
]
Models = Annotated[
    bool | None,
    typer.Option(
        "--models/--no-models",
        help="Whether the laboratory and the virtual network leave every peer's final model; of "
        "100 peers at most if not given.",
    ),
]
Modules = Annotated[
    list[str] | None,
    typer.Option(
        "--import", help="Module with methods or metrics of your own; repeatable.", metavar="MODULE"
    ),
]
PlanOrScenario = Annotated[
    Path, typer.Argument(help="Plan or scenario file, or a name that simulate list shows.")
]
Method = Annotated[str | None, typer.Option(help="Method, instead of the plan's.")]
Seed = Annotated[int | None, typer.Option(help="Seed, instead of the plan's.")]
Rounds = Annotated[int | None, typer.Option(help="Rounds, instead of the plan's.")]
Peers = Annotated[int | None, typer.Option(help="Peers, instead of the plan's n.")]
Seeds = Annotated[str, typer.Option(help="Seeds, as 0,1,2 or 0-9.")]
Overrides = Annotated[
    list[str] | None,
    typer.Option("--set", help="A key of the plan and its value in all runs.", metavar="KEY=VALUE"),
]


RayAddress = Annotated[
    str | None,
    typer.Option(
        "--ray",
        help="Run on a Ray cluster: HOST:PORT or ray://HOST:PORT; without an address that of "
        "RAY_ADDRESS or of this machine, else a new one here. Needs the extra ray.",
        metavar="[ADDRESS]",
    ),
]
RayCores = Annotated[int, typer.Option("--ray-cores", min=1, help="With --ray: cores of each run.")]
RayWait = Annotated[
    int,
    typer.Option(
        "--ray-wait",
        min=0,
        help="With --ray: how long a cluster that scales up may take to add the nodes it needs.",
        metavar="SECONDS",
    ),
]
Track = Annotated[
    list[str] | None,
    typer.Option(
        "--track",
        help="Tracker: tensorboard:DIR, mlflow:URI or wandb:PROJECT; repeatable.",
        metavar="KIND:PLACE",
    ),
]
RayShards = Annotated[
    int | None,
    typer.Option(
        "--ray-shards",
        min=1,
        help="With --ray: parts of the population, each with its cores; one a node if not given.",
    ),
]


def ray_options(
    address: str | None,
    cores: int,
    *,
    wait: float = 0.0,
    gpu: bool = False,
    modules: list[str] | None = None,
    model: str | None = None,
    task: str | None = None,
) -> RayOptions | None:
    """Return the cluster that the options name, None without --ray."""
    from simulations.running.ray_cluster import RayOptions

    if address is None:
        return None
    paths = (None if model_option(model) else model, task)
    own = [*(modules or []), *(path.partition(":")[0] for path in paths if path)]
    return RayOptions(address, cores, gpus=int(gpu), modules=tuple(own), wait=wait)


def plan_argument(given: Path) -> Plan:
    """Return the plan of a `PlanOrScenario` that is no scenario. Raises UserError."""
    from simulations.running.plans import load_plan
    from simulations.scenarios.spec.scenario import shipped

    return load_plan(given, others=[own.name for own in shipped()])


def task_option(task: str | None) -> tuple[str | None, str | None]:
    """Return the task.kind that --task sets, and the path of a custom task. Raises UserError."""
    from peer.learning.task_check import task_kind

    kind = None if task is None else task_kind(task)
    return kind, task if kind == "custom" else None


def model_option(model: str | None) -> str | None:
    """Return the plan's model that --model sets: that of a pretrained one. Raises UserError."""
    from peer.data.pretrained.base import planned_model

    return planned_model(model)


def import_methods(modules: list[str] | None) -> None:
    """Import modules that register methods. Raises UserError when one cannot be imported."""
    for name in modules or []:
        import_module(name, "--import")


def threat_of(
    attack: str | None, attackers: float, scale: float | None, feign: bool
) -> Threat | None:
    """Return the threat that the options name. Raises UserError."""
    from simulations.populations.attacks import Threat

    return None if attack is None else Threat(attack, attackers, scale, feign)
