"""The command that measures speed: bench."""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path
from typing import Annotated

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
    ray: RayAddress = None,
    ray_cores: RayCores = 1,
    ray_wait: RayWait = 0,
) -> None:
    """Measure the laboratory's speed against a naive loop and the machine's own peak, and rules."""
    if tables or relay:
        (_bench_tables if tables else _bench_relay)(repeats, table)
        return
    if images is not None:
        _bench_images(images, _built_in(models), table)
        return
    if large is not None:
        _bench_peers(large, large_k, large_method, table)
        return
    if ray is not None:
        _bench_ray(ray, ray_cores, ray_wait, table)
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
        progress=lambda what: print(what, file=sys.stderr, flush=True),
    ):
        rows.append(row)
        if table is not None:
            write_json(table, rows)  # after every row: what is measured outlives Ctrl-C
    of_rules = run_rules(repeats=repeats)
    if rules is not None:
        write_json(rules, of_rules)
    whole = end_to_end_line(run_end_to_end()) if device.resolved == "cpu" else ""
    print(bench_table(rows), rules_table(of_rules), whole, sep="\n\n")


def _bench_tables(repeats: int, table: Path | None) -> None:
    """Print time and memory of reading long and wide tables."""
    from peer.storage.run_directory import write_json
    from simulations.experiments.bench.table_speed import SHAPES, reading_table, run_tables

    if table is not None:
        table.touch()
    told = partial(print, file=sys.stderr, flush=True)
    rows = list(run_tables(SHAPES, repeats=repeats, progress=told))
    if table is not None:
        write_json(table, rows)
    print(reading_table(rows))


def _bench_relay(repeats: int, table: Path | None) -> None:
    """Print the throughput of pulls on loopback."""
    from peer.storage.run_directory import write_json
    from simulations.experiments.bench.relay_speed import relay_table, run_relay

    if table is not None:
        table.touch()
    rows = run_relay(repeats=repeats)
    if table is not None:
        write_json(table, rows)
    print(relay_table(rows))


def _bench_ray(address: str, cores: int, wait: int, table: Path | None) -> None:
    """Print how many runs a minute a Ray cluster makes, by its number of nodes."""
    from peer.storage.run_directory import write_json
    from simulations.experiments.bench.ray_scaling import run_scaling, scaling_table

    if table is not None:
        table.touch()
    told = partial(print, file=sys.stderr, flush=True)
    rows = list(run_scaling(address, cores=cores, wait=wait, progress=told))
    if table is not None:
        write_json(table, rows)
    print(scaling_table(rows))


def _built_in(models: str) -> list[str]:
    """Return the names that --models lists. Raises UserError."""
    from peer.catalog import model_of
    from peer.learning.training.models import MODELS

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
    from peer.storage.run_directory import write_json
    from simulations.experiments.bench.large_models import peers_table, run_peers

    try:
        numbers = [int(k) for k in ks.split(",")]
    except ValueError:
        numbers = []
    if not numbers or min(numbers) < 1:
        raise UserError(f"--large-k {ks} is not a list of numbers", "write 1,2")
    if table is not None:
        table.touch()
    rows = list(
        run_peers(
            megabytes,
            numbers,
            method=method,
            progress=lambda what: print(what, file=sys.stderr, flush=True),
        )
    )
    if table is not None:
        write_json(table, rows)
    print(peers_table(rows))
