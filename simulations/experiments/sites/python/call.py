"""The experiment on sites as one call from Python."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from peer.plan import Plan
from peer.runtime.python.progress import call_progress
from simulations.experiments.sites import PREPARING

if TYPE_CHECKING:
    from peer.learning.training.tasks import Task
    from simulations.experiments.sites.python.result import SitesResult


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
    with call_progress(PREPARING) as progress:
        # The libraries take seconds to load, in which the progress shows already.
        from simulations.experiments.sites.python import arguments, running

        with running.called_as(simulate_sites, options, progress) as audience:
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
            code = running.Code(model, task, train, evaluate, device)
            options = {"label": label, "group": site, **options}
            return running.run_sites(data, options, code, given, audience)
