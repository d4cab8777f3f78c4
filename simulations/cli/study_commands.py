"""Commands that run many plans: compare, attacks, paper."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from peer.errors import UserError
from peer.plan.catalog import OWN
from peer.views.tracking.targets import Target
from simulations.cli.options import (
    Again,
    Attackers,
    AttackName,
    AttackScale,
    ComputeDevice,
    DataSpec,
    EvaluateEvery,
    Exact,
    Feign,
    InPrecision,
    ModelPath,
    Modules,
    OnDevice,
    Overrides,
    PlanFile,
    PlanOrScenario,
    Precision,
    RayAddress,
    RayCores,
    RayWait,
    Seeds,
    TaskName,
    Track,
    app,
    import_methods,
    model_option,
    plan_argument,
    ray_options,
    task_option,
    threat_of,
)
from simulations.experiments.grid import parse_list


def _track(run: Path, targets: list[Target]) -> None:
    """Put a finished run into trackers; what fails is logged."""
    from peer.views.tracking.exports import track_run

    track_run(run, targets)


@app.command()
def compare(
    plan: PlanOrScenario,
    *,
    methods: Annotated[
        str | None,
        typer.Option(
            help="Methods, separated by commas; local, random, oracle (where true clusters are "
            "known), pens, panm-loss and panm-grad if not given."
        ),
    ] = None,
    seeds: Seeds = "0",
    variations: Annotated[
        list[str] | None,
        typer.Option(
            "--set",
            help="A key of the plan (or scenario) and its values, as matching.l=6,10; repeatable.",
            metavar="KEY=V1,V2",
        ),
    ] = None,
    data: DataSpec = None,
    model: ModelPath = None,
    task: TaskName = None,
    exact: Exact = False,
    device: OnDevice = ComputeDevice.CPU,
    precision: InPrecision = Precision.FLOAT32,
    modules: Modules = None,
    attack: AttackName = None,
    attackers: Attackers = 0.2,
    attack_scale: AttackScale = None,
    feign: Feign = False,
    baseline: Annotated[
        bool, typer.Option(help="Run local too, and count the peers that do better alone.")
    ] = True,
    evaluate_every: EvaluateEvery = None,
    ray: RayAddress = None,
    ray_cores: RayCores = 1,
    ray_wait: RayWait = 0,
    track: Track = None,
    out: Annotated[
        Path | None, typer.Option(help="Directory of all runs; runs/NAME-compare if not given.")
    ] = None,
    overwrite: Again = False,
) -> None:
    """Run methods x seeds x settings, and put them in one table. The same command goes on."""
    from simulations.cli.scenarios import sweep as sweep_scenario
    from simulations.experiments.compare import compare as run_comparison
    from simulations.experiments.compare import usual_methods
    from simulations.experiments.grid import parse_seeds
    from simulations.running.run import ComputeOptions, changed
    from simulations.scenarios.spec.scenario import find, is_scenario, load

    import_methods(modules)
    targets = [Target.parse(text) for text in track or []]
    threat = threat_of(attack, attackers, attack_scale, feign)
    kind, task = task_option(task)
    compute = ComputeOptions(
        False, exact, device.resolved, data, model, threat, precision.value, task
    )
    if is_scenario(found := find(plan)):
        if targets:
            raise UserError("--track is for plans", "simulate export puts a run into a tracker")
        if compute != ComputeOptions() or modules or kind:
            raise UserError(
                "scenarios say for themselves who attacks, and run with built-in things on the cpu",
                "leave these options out: methods, --seeds and --set remain",
            )
        if evaluate_every or not baseline:
            raise UserError("--evaluate-every and --no-baseline are for plans, not for scenarios")
        listed = ",".join(map(str, parse_seeds(seeds)))
        named = methods or ",".join(usual_methods(load(found).plan))
        grid = [f"plan.method={named}", f"plan.seed={listed}", *(variations or [])]
        sweep_scenario(
            found, grid, {}, out,
            processes=None, overwrite=overwrite, ray=ray_options(ray, ray_cores, wait=ray_wait),
        )  # fmt: skip
        return
    chosen = changed(
        plan_argument(plan),
        {"data": None if data is None else OWN, "task.kind": kind, "model": model_option(model)},
    )
    run_comparison(
        chosen,
        usual_methods(chosen) if methods is None else parse_list(methods),
        parse_seeds(seeds),
        variations or [],
        out or Path("runs") / f"{chosen.name}-compare",
        compute=compute,
        baseline=baseline,
        evaluate_every=evaluate_every,
        overwrite=overwrite,
        ray=ray_options(
            ray,
            ray_cores,
            wait=ray_wait,
            gpu=device.resolved == "cuda",
            modules=modules,
            model=model,
            task=task,
        ),
        finished=(lambda run: _track(run, targets)) if targets else None,
    )


@app.command()
def attacks(
    plan: PlanFile,
    *,
    names: Annotated[
        str | None,
        typer.Option("--attacks", help="Attacks, separated by commas; all if not given."),
    ] = None,
    methods: Annotated[
        str, typer.Option(help="Methods, separated by commas.")
    ] = "random,pens,panm-loss,panm-grad,cfl",
    defences: Annotated[
        list[str] | None,
        typer.Option(
            "--defence",
            help="Keys of [defence] as gate=true,clip=2, beside no defence; repeatable.",
            metavar="KEY=V,KEY=V",
        ),
    ] = None,
    undefended: Annotated[
        bool, typer.Option(help="Attack plans without a defence too, not only those with one.")
    ] = True,
    attackers: Attackers = 0.2,
    attack_scale: AttackScale = None,
    feign: Feign = False,
    seeds: Seeds = "0",
    overrides: Overrides = None,
    data: DataSpec = None,
    device: OnDevice = ComputeDevice.CPU,
    precision: InPrecision = Precision.FLOAT32,
    evaluate_every: EvaluateEvery = None,
    ray: RayAddress = None,
    ray_cores: RayCores = 1,
    ray_wait: RayWait = 0,
    out: Annotated[
        Path | None, typer.Option(help="Directory of all runs; runs/NAME-attacks if not given.")
    ] = None,
    overwrite: Again = False,
) -> None:
    """Run methods under attacks, with and without a defence, in one table. It can be resumed."""
    from simulations.experiments.attack_matrix import Matrix, parse_defences, run_matrix
    from simulations.experiments.grid import parse_seeds, parse_single
    from simulations.populations.attacks import attack_names
    from simulations.running.plans import SET_N, load_plan, simulated
    from simulations.running.run import ComputeOptions, changed

    changes = {"data": None if data is None else OWN} | dict(map(parse_single, overrides or []))
    chosen = simulated(changed(load_plan(plan), changes), SET_N)
    listed = attack_names() if names is None else [part.strip() for part in names.split(",")]
    threats = [threat_of(name, attackers, attack_scale, feign) for name in listed]
    matrix = Matrix(
        chosen,
        [threat for threat in threats if threat is not None],
        parse_list(methods),
        parse_defences(defences),
        parse_seeds(seeds),
        undefended=undefended,
    )
    run_matrix(
        matrix,
        out or Path("runs") / f"{chosen.name}-attacks",
        compute=ComputeOptions(device=device.resolved, data=data, precision=precision.value),
        evaluate_every=evaluate_every,
        overwrite=overwrite,
        ray=ray_options(ray, ray_cores, wait=ray_wait, gpu=device.resolved == "cuda"),
    )


@app.command()
def paper(
    table: Annotated[str | None, typer.Argument(help="Table or figure; see --list.")] = None,
    *,
    full: Annotated[bool, typer.Option("--full", help="The paper's size: many hours.")] = False,
    show: Annotated[bool, typer.Option("--list", help="Say which tables there are.")] = False,
    seeds: Annotated[str | None, typer.Option(help="Seeds, as 0,1,2 or 0-9.")] = None,
    only: Annotated[
        list[str] | None,
        typer.Option(help="A method or setting to run, as the table names it; repeatable."),
    ] = None,
    overrides: Overrides = None,
    exact: Exact = False,
    device: OnDevice = ComputeDevice.CPU,
    precision: InPrecision = Precision.FLOAT32,
    ray: RayAddress = None,
    ray_cores: RayCores = 1,
    ray_wait: RayWait = 0,
    out: Annotated[
        Path | None, typer.Option(help="Directory of all runs; runs/paper-TABLE if not given.")
    ] = None,
    overwrite: Again = False,
) -> None:
    """Make a table or figure of a paper, and say which of its claims were seen."""
    from simulations.experiments.grid import parse_seeds
    from simulations.experiments.paper import run_paper, table_names
    from simulations.running.run import ComputeOptions

    if show or table is None:
        for name, title, runs in table_names():
            print(f"{name:<11} {runs:>3} runs  {title}")
        return
    size = "-full" if full else ""
    run_paper(
        table,
        out or Path("runs") / f"paper-{table}{size}",
        full=full,
        only=only or [],
        seeds=None if seeds is None else parse_seeds(seeds),
        overrides=overrides or [],
        compute=ComputeOptions(False, exact, device.resolved, precision=precision.value),
        overwrite=overwrite,
        ray=ray_options(ray, ray_cores, wait=ray_wait, gpu=device.resolved == "cuda"),
    )
