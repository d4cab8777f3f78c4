"""The command that measures speed: bench."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated, TypeVar

import typer

from peer.errors import UserError
from peer.storage.run_directory import write_json
from peer.system.abilities import is_unix
from peer.text.terminal import print
from simulations.cli.options import ComputeDevice, OnDevice, Precision, RayFlags, app, plan_argument
from simulations.experiments.bench.harness import Row, announce

Result = TypeVar("Result", Row, list[Row])
SIZES, CROWDS = "20,100,1000", "20,50,100"


@app.command()
def bench(
    *,
    models: Annotated[
        str, typer.Option(help="Models to measure, separated by commas.")
    ] = "mlp,lenet,cnn",
    sizes: Annotated[
        str | None,
        typer.Option(
            help=f"Numbers of peers, separated by commas; {SIZES} if not given, or {CROWDS} with "
            "--crowd."
        ),
    ] = None,
    precisions: Annotated[
        str,
        typer.Option(help="Precision of matrix products: float32, bfloat16 or float32,bfloat16."),
    ] = "float32",
    repeats: Annotated[
        int, typer.Option(min=1, help="How often to measure; the best time counts.")
    ] = 5,
    workers: Annotated[
        int | None, typer.Option(min=0, help="Worker processes; one per core if not given.")
    ] = None,
    device: OnDevice = ComputeDevice.CPU,
    table: Annotated[
        Path | None,
        typer.Option("--json", help="Write the results to this JSON file.", dir_okay=False),
    ] = None,
    rules: Annotated[
        Path | None, typer.Option(help="JSON file for the times of matching.", dir_okay=False)
    ] = None,
    large: Annotated[
        int | None,
        typer.Option(
            "--large",
            min=1,
            help="Instead, run real peers with a model of this many MB, and measure their memory, "
            "stalls of the event loop and seconds per round.",
        ),
    ] = None,
    large_method: Annotated[str, typer.Option(help="With --large: the method.")] = "panm-grad",
    large_k: Annotated[
        str, typer.Option(help="With --large: numbers of neighbours k, separated by commas.")
    ] = "1",
    images: Annotated[
        int | None,
        typer.Option(
            "--images",
            min=10,
            help="Instead, measure the memory of real peers with this many images of 224 px.",
        ),
    ] = None,
    tables: Annotated[
        bool,
        typer.Option("--tables", help="Instead, compare the reading of CSV files with pandas."),
    ] = False,
    trees: Annotated[
        bool, typer.Option("--trees", help="Instead, compare the common trees with LightGBM.")
    ] = False,
    own_module: Annotated[
        bool,
        typer.Option(
            "--own-module",
            help="Instead, compare simulate_sites on a 1-D CNN with a plain loop of FedAvg.",
        ),
    ] = False,
    devices: Annotated[
        bool,
        typer.Option(
            "--devices",
            help="Instead, run four real devices with a ResNet-18 and with a LoRA, beside a plain "
            "loop, and measure their memory, disk, traffic and CPU time.",
        ),
    ] = False,
    flower: Annotated[
        bool,
        typer.Option("--flower", help="Instead, compare fedavg with Flower's on one Flower app."),
    ] = False,
    relay: Annotated[
        bool, typer.Option("--relay", help="Instead, compare relayed with direct throughput.")
    ] = False,
    links: Annotated[
        str | None,
        typer.Option(
            help="Instead, run four real devices and Flower on slow links, as root: 2,100,1 is 2 "
            "Mbit/s, a round trip of 100 ms and 1 % of loss. That takes 35 minutes.",
            metavar="RATE,MS,LOSS",
        ),
    ] = None,
    live: Annotated[
        str | None,
        typer.Option(
            help="Instead, compare live peers of this plan with the laboratory's --exact.",
            metavar="PLAN",
        ),
    ] = None,
    crowd: Annotated[
        bool,
        typer.Option(
            "--crowd",
            help="Instead, run as many real peers as --sizes says, and measure what they cost and "
            "how often a living one is declared dead.",
        ),
    ] = False,
    busy: Annotated[
        bool, typer.Option("--busy", help="With --crowd: keep one core busy meanwhile.")
    ] = False,
    kill: Annotated[
        int, typer.Option(min=0, help="With --crowd: kill this many peers on the way.")
    ] = 0,
    whole: Annotated[
        bool,
        typer.Option("--whole", help="Measure only a whole run, also with one core kept busy."),
    ] = False,
    sites: Annotated[
        Path | None,
        typer.Option(help="Instead, time the training of this table's sites.", metavar="FILE"),
    ] = None,
    label: Annotated[
        str | None, typer.Option(help="With --sites: the column to predict.", metavar="COLUMN")
    ] = None,
    site: Annotated[
        str | None, typer.Option(help="With --sites: the column of site names.", metavar="COLUMN")
    ] = None,
    profile: Annotated[
        bool,
        typer.Option("--profile", help="Instead, show where training --models spends its time."),
    ] = False,
    cluster: RayFlags,
) -> None:
    """Measure the laboratory's speed against a plain PyTorch loop and the machine's own peak.

    It also times how peers are matched and clustered. Other benchmarks are chosen by a flag.
    """
    _check_system()
    from simulations.experiments.bench import end_to_end, operations, peer_needs, table_speed
    from simulations.experiments.bench.ray_scaling import run_scaling, scaling_table
    from simulations.experiments.bench.relay_speed import relay_table, run_relay

    modes = {
        "--tables": tables, "--relay": relay, "--images": images, "--large": large,
        "--ray": cluster.ray, "--live": live, "--whole": whole, "--sites": sites or label or site,
        "--profile": profile, "--trees": trees, "--own-module": own_module,
        "--crowd": crowd or busy or kill, "--flower": flower, "--devices": devices,
        "--links": links,
    }  # fmt: skip
    asked = _asked_modes(modes)
    if tables:
        rows = table_speed.run_tables(table_speed.SHAPES, repeats=repeats)
        print(table_speed.reading_table(_recorded(rows, table)))
    elif relay:
        print(relay_table(_measured(partial(run_relay, repeats=repeats), table)))
    elif images is not None:
        _bench_images(images, _built_in(models), table)
    elif large is not None:
        ks = _numbers("--large-k", large_k, "1,2", least=1)
        rows = peer_needs.run_peers(large, ks, method=large_method)
        print(peer_needs.peers_table(_recorded(rows, table)))
    elif (ray := cluster.options()) is not None:
        print(scaling_table(_recorded(run_scaling(ray), table)))
    elif live is not None:
        _bench_live(live, repeats, table)
    elif whole:
        announce(f"a whole run, the loop, and the run beside a busy core: {repeats} turns")
        row = _measured(partial(end_to_end.run_end_to_end, repeats=repeats), table)
        print(end_to_end.end_to_end_line(row))
    elif "--sites" in asked:
        _bench_sites(sites, label, site, repeats, table)
    elif profile:
        names = _built_in(models)
        shares = _measured(lambda: {name: operations.shares_of(name) for name in names}, table)
        print(operations.shares_text(shares))
    elif own_module or trees or flower or devices or links is not None:
        _bench_rival(
            repeats, table, own_module=own_module, trees=trees, devices=devices, links=links
        )
    elif "--crowd" in asked:
        _bench_crowd(sizes or CROWDS, table, busy=busy, kill=kill)
    else:
        _bench_engine(
            models, SIZES if sizes is None else sizes, precisions,
            repeats=repeats, workers=workers, device=device, table=table, rules=rules,
        )  # fmt: skip


def _check_system() -> None:
    if not is_unix():
        raise UserError("the benchmarks need Linux or macOS", "on Windows, run them in WSL")


def _asked_modes(modes: Mapping[str, object]) -> list[str]:
    """Return the flags that are given, and warn if there are several."""
    asked = [flag for flag, given in modes.items() if given not in (None, False)]
    if len(asked) > 1:
        print(f"warning: measures {asked[0]} alone, not {asked[1]}", file=sys.stderr)
    return asked


def _measured(measure: Callable[[], Result], file: Path | None) -> Result:
    """Return the result of `measure`, and write it to `file` as JSON if there is one."""
    if file is None:
        return measure()
    file.touch()  # to fail now, not after all the measuring
    write_json(file, found := measure())
    return found


def _recorded(rows: Iterable[Row], file: Path | None) -> Iterator[Row]:
    """Yield rows as they are measured; `file` has all of them so far, so they outlive Ctrl-C."""
    if file is not None:
        file.touch()
    found = []
    for row in rows:
        found.append(row)
        if file is not None:
            write_json(file, found)
        yield row


def _bench_images(images: int, models: list[str], table: Path | None) -> None:
    from simulations.experiments.bench import peer_needs

    for row in _recorded(peer_needs.measure_images(images, models), table):
        print(peer_needs.images_line(row), flush=True)


def _bench_rival(
    repeats: int,
    table: Path | None,
    *,
    own_module: bool,
    trees: bool,
    devices: bool,
    links: str | None,
) -> None:
    """Compare an own module or devices with a plain loop, the trees with LightGBM, or fedavg or
    devices on slow links with Flower."""
    from simulations.experiments.bench.devices.needs import devices_text, run_devices
    from simulations.experiments.bench.flower.speed import flower_table, run_flower
    from simulations.experiments.bench.links.speed import link_of, links_text, run_links
    from simulations.experiments.bench.module_speed import module_line, run_module
    from simulations.experiments.bench.tree_speed import run_trees, trees_table

    if own_module:
        print(module_line(_measured(partial(run_module, repeats=repeats), table)))
    elif devices:
        print(devices_text([*_recorded(run_devices(), table)]))
    elif links is not None:
        print(links_text([*_recorded(run_links(link_of(links)), table)]))
    elif trees:
        print(trees_table(_recorded(run_trees(), table)))
    else:
        print(flower_table(_measured(partial(run_flower, repeats=repeats), table)))


def _bench_engine(
    models: str,
    sizes: str,
    precisions: str,
    *,
    repeats: int,
    workers: int | None,
    device: ComputeDevice,
    table: Path | None,
    rules: Path | None,
) -> None:
    """Print the speed of the engine, of the rules, and on the CPU that of a whole run."""
    from simulations.experiments.bench.end_to_end import end_to_end_line, run_end_to_end
    from simulations.experiments.bench.engine_speed import bench_data, bench_table, run_bench
    from simulations.experiments.bench.rule_speed import rules_table, run_rules

    names, numbers = _built_in(models), _numbers("--sizes", sizes, SIZES)
    if min(numbers) < 2:
        raise UserError(f"--sizes {sizes}: a population has at least 2 peers")
    chosen = precisions.split(",")
    if unknown := set(chosen) - set(Precision):
        raise UserError(f"no precision {sorted(unknown)[0]!r}", f"there are {', '.join(Precision)}")
    if bench_data() == "digits":
        announce("without Fashion-MNIST: measures on the embedded digits")
        names = [name for name in names if name != "lenet"] or ["mlp"]  # it needs larger images
    if rules is not None:
        rules.touch()
    of_engine = run_bench(
        names, numbers, chosen, repeats=repeats, workers=workers, device=device.resolved
    )
    rows = [*_recorded(of_engine, table)]
    of_rules = _measured(partial(run_rules, repeats=repeats), rules)
    line = end_to_end_line(run_end_to_end()) if device.resolved == "cpu" else ""
    print(bench_table(rows), rules_table(of_rules), line, sep="\n\n")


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
    print(live_table(_measured(partial(run_live, plan, repeats=repeats), table)))


def _bench_crowd(sizes: str, table: Path | None, *, busy: bool, kill: int) -> None:
    from simulations.experiments.bench.crowd import crowd_table, run_crowds

    rows = run_crowds(_numbers("--sizes", sizes, CROWDS), busy=busy, kill=kill)
    print(crowd_table(_recorded(rows, table)))


def _bench_sites(
    file: Path | None, label: str | None, site: str | None, repeats: int, table: Path | None
) -> None:
    """Print the speed of the training of a table's sites."""
    from peer.cli import table_options
    from peer.data.dataset.dialect import Dialect
    from simulations.experiments.bench.site_speed import run_sites, sites_line

    if file is None or label is None or site is None:
        raise UserError(
            "--sites, --label and --site go together", "give a table, and two of its columns"
        )
    roles = table_options.roles_of(label, None, group=site)
    spec = table_options.table_spec([file], Dialect(), roles)
    with table_options.in_terms_of_flags():
        print(sites_line(_measured(partial(run_sites, spec, roles, repeats=repeats), table)))


def _numbers(flag: str, text: str, example: str, least: float = -math.inf) -> list[int]:
    """Return the whole numbers, none below `least`, that a flag lists. Raises UserError."""
    with suppress(ValueError):
        if min(numbers := [int(part) for part in text.split(",")]) >= least:
            return numbers
    raise UserError(f"{flag} {text} is not a list of numbers", f"write {example}")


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
