"""The command that measures speed: bench."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from peer.errors import UserError
from simulations.cli.options import (
    ComputeDevice,
    OnDevice,
    Precision,
    RayAddress,
    RayCores,
    RayWait,
    app,
    plan_argument,
)


@app.command()
def bench(
    *,
    models: Annotated[
        str, typer.Option(help="Models to measure, separated by commas.")
    ] = "mlp,lenet,cnn",
    sizes: Annotated[
        str, typer.Option(help="Numbers of peers, separated by commas.")
    ] = "20,100,1000",
    precisions: Annotated[
        str, typer.Option(help="Of the products: float32, bfloat16, or both, separated by commas.")
    ] = "float32",
    repeats: Annotated[int, typer.Option(min=1, help="Measurements; the best counts.")] = 5,
    workers: Annotated[
        int | None, typer.Option(min=0, help="Worker processes; a core each if not given.")
    ] = None,
    device: OnDevice = ComputeDevice.CPU,
    table: Annotated[
        Path | None, typer.Option("--json", help="File for the rows, as JSON.", dir_okay=False)
    ] = None,
    rules: Annotated[
        Path | None, typer.Option(help="File for the rules' rows, as JSON.", dir_okay=False)
    ] = None,
    large: Annotated[
        int | None,
        typer.Option(
            "--large",
            min=1,
            help="Measure instead what real peers with a model of so many MB need: memory, the "
            "event loop, seconds a round.",
        ),
    ] = None,
    large_method: Annotated[str, typer.Option(help="With --large: their method.")] = "panm-grad",
    large_k: Annotated[
        str, typer.Option(help="With --large: k, several separated by commas.")
    ] = "1",
    images: Annotated[
        int | None,
        typer.Option(
            "--images",
            min=10,
            help="Measure instead the memory of real peers with so many images of 224 px.",
        ),
    ] = None,
    tables: Annotated[
        bool,
        typer.Option("--tables", help="Measure instead how CSV files are read, beside pandas."),
    ] = False,
    relay: Annotated[
        bool, typer.Option("--relay", help="Measure instead a relay's throughput, beside direct.")
    ] = False,
    live: Annotated[
        str | None,
        typer.Option(
            help="Measure instead live peers of this plan, beside the exact laboratory.",
            metavar="PLAN",
        ),
    ] = None,
    whole: Annotated[
        bool,
        typer.Option("--whole", help="Measure only a whole run, also with one core kept busy."),
    ] = False,
    sites: Annotated[
        Path | None,
        typer.Option(
            help="Measure instead the training of the sites in this table.", metavar="FILE"
        ),
    ] = None,
    label: Annotated[
        str | None, typer.Option(help="With --sites: the column to predict.", metavar="COLUMN")
    ] = None,
    site: Annotated[
        str | None, typer.Option(help="With --sites: the column of the sites.", metavar="COLUMN")
    ] = None,
    profile: Annotated[
        bool,
        typer.Option("--profile", help="Show instead where the training of --models spends time."),
    ] = False,
    ray: RayAddress = None,
    ray_cores: RayCores = 1,
    ray_wait: RayWait = 0,
) -> None:
    """Measure the laboratory's speed against a naive loop and the machine's own peak, and rules."""
    others: dict[str, tuple[object, Callable[[], None]]] = {
        "--tables": (tables, lambda: _bench_tables(repeats, table)),
        "--relay": (relay, lambda: _bench_relay(repeats, table)),
        "--images": (images, lambda: _bench_images(images or 0, _built_in(models), table)),
        "--large": (large, lambda: _bench_peers(large or 0, large_k, large_method, table)),
        "--ray": (ray, lambda: _bench_ray(ray or "", ray_cores, ray_wait, table)),
        "--live": (live, lambda: _bench_live(live or "", repeats, table)),
        "--whole": (whole, lambda: _bench_whole(repeats, table)),
        "--sites": (
            sites or label or site,
            lambda: _bench_sites(sites, label, site, repeats, table),
        ),
        "--profile": (profile, lambda: _bench_operations(_built_in(models), table)),
    }
    if asked := [flag for flag, (given, _) in others.items() if given not in (None, False)]:
        if len(asked) > 1:
            print(f"warning: measures {asked[0]} alone, not {asked[1]}", file=sys.stderr)
        others[asked[0]][1]()
        return
    from peer.storage.run_directory import write_json
    from simulations.experiments.bench.end_to_end import end_to_end_line, run_end_to_end
    from simulations.experiments.bench.engine_speed import bench_data, bench_table, run_bench
    from simulations.experiments.bench.rule_speed import rules_table, run_rules

    names = _built_in(models)
    try:
        numbers = [int(size) for size in sizes.split(",")]
    except ValueError:
        raise UserError(f"--sizes {sizes} is not a list of numbers", "write 20,100,1000") from None
    if min(numbers) < 2:
        raise UserError(f"--sizes {sizes}: a population has at least 2 peers")
    chosen = precisions.split(",")
    if unknown := set(chosen) - set(Precision):
        raise UserError(f"no precision {sorted(unknown)[0]!r}", f"there are {', '.join(Precision)}")
    if bench_data() == "digits":
        print("without Fashion-MNIST: measures on the embedded digits", file=sys.stderr)
        names = [name for name in names if name != "lenet"] or ["mlp"]  # it needs larger images
    for file in filter(None, (table, rules)):
        file.touch()  # to fail now, not after all the measuring
    rows = []
    for row in run_bench(
        names,
        numbers,
        chosen,
        repeats=repeats,
        workers=workers,
        device=device.resolved,
        progress=_progress,
    ):
        rows.append(row)
        if table is not None:
            write_json(table, rows)  # after every row: what is measured outlives Ctrl-C
    of_rules = run_rules(repeats=repeats)
    if rules is not None:
        write_json(rules, of_rules)
    line = end_to_end_line(run_end_to_end()) if device.resolved == "cpu" else ""
    print(bench_table(rows), rules_table(of_rules), line, sep="\n\n")


def _progress(what: str) -> None:
    print(what, file=sys.stderr, flush=True)


def _report(measure: Callable[[], Any], show: Callable[[Any], str], table: Path | None) -> None:
    """Measure, write the result to the file `table` if there is one, and print it."""
    from peer.storage.run_directory import write_json

    if table is not None:
        table.touch()  # to fail now, not after all the measuring
    found = measure()
    if table is not None:
        write_json(table, found)
    print(show(found))


def _bench_tables(repeats: int, table: Path | None) -> None:
    """Print time and memory of reading long and wide tables."""
    from simulations.experiments.bench.table_speed import SHAPES, reading_table, run_tables

    _report(
        lambda: [*run_tables(SHAPES, repeats=repeats, progress=_progress)], reading_table, table
    )


def _bench_relay(repeats: int, table: Path | None) -> None:
    """Print the throughput of pulls on loopback."""
    from simulations.experiments.bench.relay_speed import relay_table, run_relay

    _report(partial(run_relay, repeats=repeats), relay_table, table)


def _bench_ray(address: str, cores: int, wait: int, table: Path | None) -> None:
    """Print how many runs a minute a Ray cluster makes, by its number of nodes."""
    from simulations.experiments.bench.ray_scaling import run_scaling, scaling_table

    measure = partial(run_scaling, address, cores=cores, wait=wait, progress=_progress)
    _report(lambda: [*measure()], scaling_table, table)


def _bench_live(plan: str, repeats: int, table: Path | None) -> None:
    """Print the seconds of live peers and of the exact laboratory."""
    from simulations.experiments.bench.live_speed import live_table, run_live
    from simulations.running.launcher import NO_INPUTS
    from simulations.running.plans import simulated
    from simulations.scenarios.spec.scenario import find, is_scenario

    if is_scenario(find(Path(plan))):
        raise UserError(
            f"{plan} is a scenario, and --live takes a plan", "simulate list shows both"
        )
    NO_INPUTS.check(simulated(plan_argument(Path(plan))))
    _report(partial(run_live, plan, repeats=repeats, progress=_progress), live_table, table)


def _bench_whole(repeats: int, table: Path | None) -> None:
    """Print the speed of a whole run."""
    from simulations.experiments.bench.end_to_end import end_to_end_line, run_end_to_end

    _progress(f"a whole run, the loop, and the run beside a busy core: {repeats} turns")
    _report(partial(run_end_to_end, repeats=repeats), end_to_end_line, table)


def _bench_sites(
    file: Path | None, label: str | None, site: str | None, repeats: int, table: Path | None
) -> None:
    """Print the speed of the training of a table's sites."""
    from peer.cli import table_options
    from peer.data.tables.table import Dialect
    from simulations.experiments.bench.site_speed import run_sites, sites_line

    if file is None or label is None or site is None:
        raise UserError(
            "--sites, --label and --site go together", "give a table, and two of its columns"
        )
    roles = table_options.roles_of(label, None, group=site)
    spec = table_options.table_spec([file], Dialect(), roles)
    with table_options.in_terms_of_flags():
        _report(partial(run_sites, spec, roles, repeats=repeats), sites_line, table)


def _bench_operations(models: list[str], table: Path | None) -> None:
    """Print the shares of the kinds of operations in each model's training."""
    from simulations.experiments.bench.operations import shares_of, shares_text

    _report(lambda: {model: shares_of(model) for model in models}, shares_text, table)


def _built_in(models: str) -> list[str]:
    """Return the names that --models lists. Raises UserError."""
    from peer.compute.architectures import MODELS
    from peer.plan.catalog import model_of

    names = models.split(",")
    known = [name for name in MODELS if not model_of(name).text]
    if unknown := set(names) - set(known):
        raise UserError(
            f"no built-in model of images {sorted(unknown)[0]!r}", f"there are {', '.join(known)}"
        )
    return names


def _bench_images(count: int, models: list[str], table: Path | None) -> None:
    """Print what real peers with a large folder of images need."""
    from peer.storage.run_directory import write_json
    from simulations.experiments.bench.image_memory import measure_images

    rows = []
    for row in measure_images(count, models):
        rows.append(row)
        print(
            f"{row['model']}, {count:,} images: {row['peak_mb']:,.0f} MB at the peak, "
            f"{row['multiple']:.2f} times the pixels' bytes",
            flush=True,
        )
        if table is not None:
            write_json(table, rows)


def _bench_peers(megabytes: int, ks: str, method: str, table: Path | None) -> None:
    """Print what real peers with a large model need."""
    from simulations.experiments.bench.large_models import peers_table, run_peers

    try:
        numbers = [int(k) for k in ks.split(",")]
    except ValueError:
        numbers = []
    if not numbers or min(numbers) < 1:
        raise UserError(f"--large-k {ks} is not a list of numbers", "write 1,2")
    measure = partial(run_peers, megabytes, numbers, method=method, progress=_progress)
    _report(lambda: [*measure()], peers_table, table)
