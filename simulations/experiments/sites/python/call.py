"""The experiment on sites as one call from Python."""

from __future__ import annotations

import inspect
import os
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from difflib import get_close_matches
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
import scipy.linalg  # noqa: F401 - only a BLAS that is loaded can be limited

from peer.base.files.user_files import user_path
from peer.base.home import temporary_home
from peer.base.logs import warn_once
from peer.compute.surroundings import plain_torch
from peer.data.pretrained.base import planned_model
from peer.data.sources.objects import IMAGE_OPTIONS
from peer.data.sources.spec import encoded
from peer.errors import UserError
from peer.learning.kinds.decision import with_measure
from peer.learning.kinds.kind import kind_of
from peer.learning.training.schedule import samples_per_round
from peer.learning.training.tasks import Task
from peer.metrics import METRICS
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, MODELS
from peer.plan.methods import ALONE, AUTO, METHODS
from peer.plan.tables.data import TablePlan
from peer.runtime.python.calls import python_call
from peer.runtime.python.objects import DATA_OPTIONS, by_site, checked_device, sources_of
from peer.runtime.python.progress import call_progress
from peer.wording import for_python
from simulations.experiments.sites import PREPARING
from simulations.experiments.sites.experiment import Audience, Experiment, run_summaries
from simulations.experiments.sites.folder import SitesFolder, check_out
from simulations.experiments.sites.jobs import Trial
from simulations.experiments.sites.planning import measure_changes
from simulations.experiments.sites.python import arguments
from simulations.experiments.sites.python.result import SitesResult, result_of
from simulations.experiments.sites.trials import BaseTrial
from simulations.running.divergence import tell_divergence
from simulations.running.maker import ComputeOptions
from simulations.running.run_tasks import one_thread
from simulations.running.workers import Workers

_ELSEWHERE = (
    "the loss follows from task, and the training from train or plan, as {'training.lr': 0.01}"
)
_STEPS_WITHOUT_WORKERS = 30_000
"""[choice] Up to so many training steps, workers take longer to load torch than they save."""
_SECONDS_WITHOUT_WORKERS = 10.0
"""[choice] The same for work whose time is measured."""
_FORWARD_PASSES_OF_A_STEP = 4
"""[choice] Training on a sample takes about as long as so many forward passes of it."""
_RUNS_OF_A_BLEND = 8
"""[choice] `auto` and the baselines cost about as much as so many plain methods."""


def simulate_sites(
    data: Any,
    label: str | None = None,
    site: str | None = None,
    *,
    model: Callable[..., Any] | str | None = None,
    methods: Iterable[str] | str | Mapping[str, Mapping[str, Any] | None] | None = None,
    seeds: Iterable[int] | int = 0,
    rounds: int | None = None,
    task: Task | type[Task] | str | None = None,
    train: Callable[..., Any] | str | None = None,
    evaluate: Callable[..., Any] | str | None = None,
    device: str = "cpu",
    metric: str | None = None,
    direction: str | None = None,
    share: str | None = None,
    epsilon: float | None = None,
    plan: Mapping[str, Any] | Plan | None = None,
    out: Path | str | None = None,
    overwrite: bool = False,
    **options: Any,
) -> SitesResult:
    """Run a peer for each site on this machine, and compare with training alone.

    Args:
        data: a frame of pandas or polars, the path of a table, or a dict by site name. A site has
            a frame, a DataLoader, a Dataset, a folder of images, a pair (train, test) of these, or
            arrays (x, y). Folders take the options `size` and `colour`. With `evaluate`, a site has
            (train, test) or (train, validation, test), as loaders or any other iterables.
        label: the column to predict.
        site: the column that names a row's site.
        model: a callable that returns a torch module, without arguments or of (shape, outputs);
            or a name, such as "cnn" or "hf:NAME".
        methods: by default auto, panm-loss, panm-grad, cfl and fedavg. All train alike. With your
            module, all but fedavg end with fine-tuning and an ensemble, unless `plan` has
            "final.blend": False. A dict gives each name its own keys of the plan, such as
            {"auto": {}, "short": {"method": "auto", "rounds": 10}}. The sites then hold out
            validation samples, which choose the line to recommend.
        seeds: one seed, or a list of them.
        task: a `Task`, its class, or a name such as "regression"; by default the labels decide.
        train: your own training step, which is called as train(module, loader, t) once a round.
        evaluate: your evaluation, which is called as evaluate(module, loader) and returns a
            number, numbers by name, or an array with a value for each sample.
        device: where to train: cpu, cuda, mps or auto.
        metric: the name of the metric that decides; with `evaluate`, one of its numbers.
        direction: "max" or "min", for whether that metric is better high or low.
        plan: keys of the plan to change, such as {"training.lr": 0.01}.
        out: a directory for the files of `simulate sites`; without it, none stay. Its finished
            runs are reused if their plan, code and data are the same.

    The other arguments and the `options`, such as `omit=["id"]`, are the flags of `simulate sites`.
    Notes on the data are a `PanmeshWarning`. Raises UserError, which names the wrong argument.

    Examples:
        >>> import pandas as pd, panmesh
        >>> rows = pd.read_csv("mine.csv")
        >>> sites = {"north": rows[::2], "south": rows[1::2]}
        >>> result = panmesh.simulate_sites(sites, label="diagnosis", methods="fedavg", rounds=2)
        >>> list(result.models)
        ['north', 'south']
    """
    _check_names(options)
    with python_call(_NAMES) as notes, plain_torch(), temporary_home(), ExitStack() as stack:
        progress = stack.enter_context(call_progress(PREPARING))
        given = arguments.Arguments.checked(
            methods=methods,
            seeds=seeds,
            rounds=rounds,
            metric=metric,
            direction=direction,
            share=share,
            epsilon=epsilon,
            plan=plan,
            out=out,
            overwrite=overwrite,
        )
        data = by_site(data)
        options = {"label": label, "group": site, **options}
        options = {key: _plain(value) for key, value in options.items() if value is not None}
        # Only `with_measure` tells whether panmesh must be able to read the sites of own code.
        may_be_opaque = model is not None and isinstance(data, Mapping)
        roles = None if may_be_opaque else _roles_of(data, options)
        if arguments.is_path(data):
            data = f"table:{encoded(os.fspath(data))}"
        is_built_in = isinstance(model, str) and model in MODELS
        own_model = None if is_built_in else model
        sources = sources_of(
            data, options, model=own_model, task=task, step=train, evaluate=evaluate
        )
        device = checked_device(device)
        sources = with_measure(
            sources, metric=given.changes.get("task.metric"), device=device, names_metric=True
        )
        if roles is None:
            roles = _roles_of(data, options) if kind_of(sources).reads_samples else TablePlan()
        changes = measure_changes(sources, given.direction, given.changes, device)
        if model is not None:
            changes["model"] = (
                model if is_built_in else planned_model(sources.texts.model) or CUSTOM
            )
        folder = None
        if given.out is None:
            root = Path(stack.enter_context(TemporaryDirectory(prefix="panmesh-")))
        else:
            root = user_path(given.out)
            with arguments.blaming("out"):
                check_out(root, overwrite=given.overwrite)
            compute = ComputeOptions(sources=sources, device=device)
            folder = SitesFolder(root, compute, overwrite=given.overwrite, from_python=True)
        stack.enter_context(one_thread(sources))
        with arguments.blaming_plan_only_for(given.plan):
            experiment = Experiment(
                sources,
                roles,
                methods=given.methods,
                seeds=given.seeds,
                changes=changes,
                device=device,
            )
        reword = partial(for_python, arguments=_NAMES)
        audience = Audience(notes, progress=progress, reword=reword)
        with ExitStack() as running:

            def workers_for(work: BaseTrial | float) -> Workers:
                gains = _gains_by_workers(experiment, work)
                is_table = isinstance(work, Trial) and not work.has_costly_networks
                workers = Workers((), in_process=not gains, fits_tables=is_table)
                return running.enter_context(workers)

            findings = experiment.run(root, workers_for, audience, folder)
        tell_divergence(run_summaries(root), warn_once)
        return result_of(findings, audience)


_NAMES = frozenset({*inspect.signature(simulate_sites).parameters, *DATA_OPTIONS}) - {
    "options",
    "group",
}


def _check_names(options: Iterable[str]) -> None:
    for name in options:
        if name not in _NAMES:
            near = get_close_matches(name, _NAMES, 1, cutoff=0.75)
            hint = f"did you mean {near[0]!r}?" if near else _ELSEWHERE
            raise TypeError(f"simulate_sites() got an unexpected keyword argument {name!r}; {hint}")


def _plain(value: Any) -> Any:
    """Return numpy's numbers as Python's, and an index of columns as a list."""
    if isinstance(value, set | frozenset):
        return sorted(value, key=str)
    return value.tolist() if hasattr(value, "tolist") and not hasattr(value, "iloc") else value


def _roles_of(data: Any, options: Mapping[str, Any]) -> TablePlan:
    """Return the plan's [table]. Raises UserError for data that panmesh cannot read, and for an
    option of tables where the data are none."""
    if arguments.check_data(data, options.get("label"), options.get("group")):
        return arguments.roles_of(options)
    for name in options:
        if name not in ("label", "omit", "test", "standardise", *IMAGE_OPTIONS):
            raise UserError(f"{name} is for tables, and the data have no columns", "leave it out")
    return TablePlan()


def _gains_by_workers(experiment: Experiment, work: BaseTrial | float) -> bool:
    """Tell whether the `work`, a first trial or the seconds of one, is long, and needs no method or
    metric that only this process has."""
    methods = [*map(experiment.lines.method_of, experiment.lines.methods)]
    if METRICS or not METHODS.keys() >= set(methods):
        return False
    if not isinstance(work, BaseTrial):
        return work * len(experiment.seeds) > _SECONDS_WITHOUT_WORKERS
    trial, plan = work, work.plan
    if not (isinstance(trial, Trial) and trial.suits_workers):
        return False
    rounds = len(experiment.seeds) * plan.n * plan.rounds
    if trial.has_costly_networks:
        runs = len(trial.methods) + 1  # the models alone
        return _round_takes(trial, _SECONDS_WITHOUT_WORKERS / (runs * rounds))
    runs = len(trial.methods) + _RUNS_OF_A_BLEND * (AUTO in methods)
    steps = plan.training.steps
    return steps is None or runs * rounds * steps > _STEPS_WITHOUT_WORKERS


def _round_takes(trial: Trial, seconds: float) -> bool:
    """Tell whether a round of the median site takes over so many seconds. Only a measurement shows
    what a user's network, loader and step cost."""
    sizes = np.bincount(np.asarray(trial.dataset.train_group))
    index = int(sizes.argsort()[len(sizes) // 2])
    # The first time may include imports.
    for _ in range(2):
        learner, card = trial.prepare(trial.plan_of(ALONE), index)
        began = time.perf_counter()
        times = 1.0
        if trial.compute.sources.texts.step is not None or (card.calling and card.calling.has_step):
            # A user's step is called once a round and no more, so a forward pass must tell.
            learner.train_losses([learner.initial()], 1)
            scored = min(trial.plan.matching.loss_samples, learner.samples)
            times = (
                _FORWARD_PASSES_OF_A_STEP * samples_per_round(trial.plan, learner.samples) / scored
            )
        else:
            learner.fit(learner.initial(), 1)
        taken = times * (time.perf_counter() - began)
        if not seconds < taken < _SECONDS_WITHOUT_WORKERS:
            break
    return taken > seconds
