"""The command that runs a peer for each site of the user's tables."""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from peer.base.files.user_files import user_path
from peer.cli import table_options as table
from peer.errors import UserError
from peer.plan.catalog import CUSTOM
from peer.text.terminal import print
from simulations.cli.options import (
    ComputeDevice,
    Direction,
    EvaluateSpec,
    Modules,
    OnDevice,
    Overrides,
    Overwrite,
    Seeds,
    StepSpec,
    app,
    import_methods,
)
from simulations.experiments.sites import DEFAULT_METHODS, PREPARING

if TYPE_CHECKING:
    from simulations.experiments.sites.findings import Findings

_METHODS = ",".join(DEFAULT_METHODS)


@app.command()
def sites(
    files: Annotated[
        list[Path],
        typer.Argument(
            help="MODULE:FUNCTION, which returns a dict with the loaders of each site. Or tables, "
            "or folders of images; each is a site, unless --site is given."
        ),
    ],
    *,
    label: Annotated[str | None, table.LABEL] = None,
    out: Annotated[Path, typer.Option(help="Directory of report, plan and predictions.")],
    site: Annotated[
        str | None, typer.Option(help="Column that names the site of a row.", metavar="COLUMN")
    ] = None,
    model: Annotated[
        str | None,
        typer.Option(
            help="Your PyTorch module as MODULE:NAME; or a pretrained model for texts or images: "
            "hf:NAME (may download it) or hf:FOLDER."
        ),
    ] = None,
    train: StepSpec = None,
    evaluate: EvaluateSpec = None,
    size: Annotated[
        str | None, typer.Option(help="Pixels that images are brought to: N or WIDTHxHEIGHT.")
    ] = None,
    colour: Annotated[str | None, typer.Option(help="Colour mode of images: grey or rgb.")] = None,
    text: table.Texts = None,
    device: OnDevice = ComputeDevice.CPU,
    columns: table.ColumnFlags,
    task: table.TableTask = None,
    positive: table.Positive = None,
    metric: Annotated[
        str | None,
        typer.Option(
            help="Main metric: accuracy, balanced_accuracy, auc, f1, rmse, mae, r2, or a number of "
            "--evaluate."
        ),
    ] = None,
    direction: Direction = None,
    split: table.SplitFlags,
    methods: Annotated[
        str,
        typer.Option(
            help="Methods, separated by commas; the written plan has the first. Or a TOML file "
            "with a table of keys for each name, to compare settings."
        ),
    ] = _METHODS,
    share: table.Share = None,
    epsilon: table.Epsilon = None,
    seeds: Seeds = "0",
    rounds: Annotated[int | None, typer.Option(help="Rounds; 30 if not given.")] = None,
    overrides: Overrides = None,
    modules: Modules = None,
    overwrite: Overwrite = False,
    dialect: table.DialectFlags,
) -> None:
    """Run one peer per site of your data, and compare with training alone and with pooling."""
    from peer.runtime.python.progress import call_progress
    from simulations.running.workers import Workers

    import_methods(modules)
    # The workers come first, so that they load their libraries while this process loads its own.
    with Workers(modules or ()) as workers, ExitStack() as showing:
        progress = showing.enter_context(call_progress(PREPARING))
        from peer.data.dataset.dialect import Dialect
        from peer.data.pretrained.base import planned_model
        from peer.runtime.python.objects import sources_of
        from simulations.experiments.grid import parse_seeds, parse_single
        from simulations.experiments.sites import planning
        from simulations.experiments.sites.folder import SitesFolder, check_out, kept_in
        from simulations.running.jobs import on_ctrl_c
        from simulations.running.maker import ComputeOptions

        names = _methods_of(methods)
        numbers = parse_seeds(seeds)
        changes: dict[str, Any] = {"rounds": rounds, "task.metric": metric}
        changes["model"] = planned_model(model)
        if model is not None and changes["model"] is None:
            if ":" not in model:
                raise UserError(
                    f"--model {model} is no pretrained model, and no import path",
                    "write hf:NAME, hf:FOLDER or MODULE:CLASS",
                )
            changes["model"] = CUSTOM
        changes |= {"share": share and share.value, "epsilon": epsilon}
        changes |= dict(map(parse_single, overrides or []))
        check_out(out, overwrite=overwrite)
        roles = table.roles_of(
            label, task, group=site, positive=positive, text=text, **columns, **split
        )
        data: Any = table.table_spec(files, Dialect(**dialect), roles)
        if _names_function(files):
            data = _sites_of_function(str(files[0]), label)
        elif label is None:
            data = _images_spec(files, model)
        elif size or colour:
            raise UserError("--size and --colour are for folders of images", "leave them out")
        options = {"size": size, "colour": colour}
        sources = sources_of(data, options, model=model, task=task, step=train, evaluate=evaluate)
        with on_ctrl_c(lambda: kept_in(out)), table.in_terms_of_flags() as notes:
            from peer.learning.kinds.decision import with_measure
            from simulations.experiments.sites.experiment import Audience, Experiment

            sources = with_measure(
                sources, metric=changes["task.metric"], device=device.resolved, names_metric=True
            )
            experiment = Experiment(
                sources,
                roles,
                methods=None if methods == _METHODS else names,
                seeds=numbers,
                changes=planning.measure_changes(sources, direction, changes, device.resolved),
                device=device.resolved,
            )
            compute = ComputeOptions(sources=sources, device=device.resolved)
            folder = SitesFolder(out, compute, overwrite=overwrite)
            audience = Audience(notes, progress=progress, introduce=_introduce)
            findings = experiment.run(out, lambda _work: workers, audience, folder)
            showing.close()
            _print_result(findings, out, notes)


def _methods_of(given: str) -> list[str] | dict[str, Any]:
    """Return the names in --methods, or the keys by name in its file. Raises UserError."""
    from peer.base.files.user_files import parse_toml, text_of
    from simulations.experiments.grid import parse_list
    from simulations.running.study import check_methods

    if not given.lower().endswith(".toml"):
        check_methods(names := parse_list(given))
        return names
    try:
        return parse_toml(text_of(Path(given), "the methods"))
    except ValueError as error:
        raise UserError(f"{given} is not valid TOML: {error}") from None


def _introduce(lines: Sequence[str]) -> None:
    from peer.runtime.python.progress import without_bars
    from simulations.reports.tables import make_console

    with without_bars():
        make_console().out(*lines, sep="\n")


def _print_result(findings: Findings, out: Path, notes: Sequence[str]) -> None:
    from simulations.experiments.sites.experiment import run_summaries
    from simulations.experiments.sites.folder import written_line
    from simulations.experiments.sites.terminal import print_findings
    from simulations.reports.tables import make_console
    from simulations.running.divergence import tell_divergence

    print_findings(findings, notes, make_console())
    print(f"\n{written_line(out)}")
    tell_divergence(run_summaries(out))


def _names_function(files: list[Path]) -> bool:
    """Tell whether the only argument is an import path, and no file."""
    is_import_path = len(files) == 1 and re.fullmatch(r"[\w.]+:\w+", str(files[0]))
    return bool(is_import_path) and not user_path(files[0]).exists()


def _sites_of_function(path: str, label: str | None) -> Mapping[str, Any]:
    """Return the data of each site by name, as a user's function gives them. Raises UserError."""
    from peer.base.user_code import import_callable
    from peer.runtime.python.objects import by_site

    if label is not None:
        raise UserError(f"the data of {path} bring their labels", "leave out --label")
    sites = by_site(import_callable(path, "data"))
    if not isinstance(sites, Mapping):
        raise UserError(
            f"{path} returns the data of one site only", "return a dict with the data of each site"
        )
    return sites


def _images_spec(files: list[Path], model: str | None) -> str:
    """Return the data of a command without a label. Raises UserError unless they are images."""
    folders = [file for file in files if user_path(file).is_dir()]
    if model is None or not folders:
        raise UserError(
            "which column is the label?",
            "give --label COLUMN; folders of images need no label, but they need --model hf:NAME "
            "or --model MODULE:CLASS",
        )
    for file in (file for file in files if file not in folders):
        if not user_path(file).exists():
            raise UserError(f"there is no folder {file}")
        print(f"note: skipped {file}, which is no folder of images", file=sys.stderr)
    return table.images_spec(folders)
