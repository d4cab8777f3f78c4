"""What `simulate_sites` does with its arguments, and whether it needs workers."""

from __future__ import annotations

import inspect
import os
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from difflib import get_close_matches
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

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
from peer.plan.catalog import CUSTOM, MODELS
from peer.plan.methods import ALONE, AUTO, METHODS
from peer.plan.tables.data import TablePlan
from peer.runtime.python.calls import python_call
from peer.runtime.python.objects import DATA_OPTIONS, by_site, checked_device, sources_of
from peer.runtime.python.progress import CallProgress
from peer.wording import for_python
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


class Code(NamedTuple):
    """The arguments of `simulate_sites` that are the user's code, and where it runs."""

    model: Callable[..., Any] | str | None
    task: Task | type[Task] | str | None
    train: Callable[..., Any] | str | None
    evaluate: Callable[..., Any] | str | None
    device: str


@contextmanager
def called_as(
    function: Callable[..., Any], options: Iterable[str], progress: CallProgress
) -> Iterator[Audience]:
    """Run the body of a public function as `python_call` does, and yield its audience. Raises
    TypeError unless it takes these further `options`."""
    names = {*inspect.signature(function).parameters, *DATA_OPTIONS} - {"options", "group"}
    _check_names(options, names)
    with python_call(names) as notes:
        yield Audience(notes, progress=progress, reword=partial(for_python, arguments=names))


def run_sites(
    data: Any,
    options: Mapping[str, Any],
    code: Code,
    given: arguments.Arguments,
    audience: Audience,
) -> SitesResult:
    """Run the experiment on some `data`, which the `options` describe. Raises UserError."""
    model, task, train, evaluate, device = code
    with plain_torch(), temporary_home(), ExitStack() as stack:
        data = by_site(data)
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
        with ExitStack() as running:

            def workers_for(work: BaseTrial | float) -> Workers:
                gains = _gains_by_workers(experiment, work)
                is_table = isinstance(work, Trial) and not work.has_costly_networks
                workers = Workers((), in_process=not gains, fits_tables=is_table)
                return running.enter_context(workers)

            findings = experiment.run(root, workers_for, audience, folder)
        tell_divergence(run_summaries(root), warn_once)
        return result_of(findings, audience)


def _check_names(options: Iterable[str], names: Collection[str]) -> None:
    for name in options:
        if name not in names:
            near = get_close_matches(name, names, 1, cutoff=0.75)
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
