"""The trackers: each takes figures of one run, by round. All may fail, and may be slow."""

from __future__ import annotations

import os
import re
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Literal, NamedTuple, Protocol

from peer.base.flower_app import dotted
from peer.errors import UserError, install, pip_install
from peer.network.wire.address import without_password
from peer.plan import Plan
from peer.wording import flag

Figures = Mapping[str, float]
Outcome = Literal["FINISHED", "KILLED", "FAILED"]
"""How a run has ended, in MLflow's words."""


class Sink(Protocol):
    """One run in a tracker."""

    def log(self, step: int, figures: Figures) -> None:
        """Take figures of a round; they may wait for `flush`."""
        ...

    def flush(self) -> None:
        """Write the figures that wait."""
        ...

    def close(self, outcome: Outcome = "FINISHED") -> None:
        """End the run."""
        ...


class Target(NamedTuple):
    """Where to track: the kind of the tracker, and its place (folder, URI or project)."""

    kind: str
    place: str

    def __str__(self) -> str:
        """Return KIND:PLACE for display, without a password."""
        return f"{self.kind}:{without_password(self.place)}"

    @classmethod
    def parse(cls, text: str) -> Target:
        """Return what KIND:PLACE names. Raises UserError when it is unknown, or not installed."""
        kind, _, place = text.partition(":")
        text = without_password(text)
        if kind not in _SINKS or not place:
            raise UserError(
                flag("track", text) + " names no tracker",
                "write tensorboard:DIR, mlflow:URI or wandb:PROJECT",
            )
        if find_spec(kind) is None:
            raise UserError(
                flag("track", kind) + f" needs {kind}, which is not installed", install(kind)
            )
        if kind == "tensorboard" and Path(place).is_file():
            raise UserError(flag("track", text) + f": {place} is a file", "name a folder")
        if kind == "mlflow" and not _MLFLOW.fullmatch(place):
            raise UserError(
                flag("track", text) + " names no MLflow store",
                "write mlflow:http://HOST:5000 or mlflow:sqlite:///FILE",
            )
        if place.startswith("sqlite:") and find_spec("sqlalchemy") is None:
            raise UserError(
                flag("track", text) + ": a file needs all of MLflow", pip_install("mlflow")
            )
        if kind == "wandb" and not re.fullmatch(r"[A-Za-z0-9._/-]{1,128}", place):
            raise UserError(flag("track", text) + " names no project", "write wandb:PROJECT")
        return cls(kind, place)

    def load(self) -> None:
        """Import the tracker's library, before training; `open` reports a failure.

        An import beside the training would break it: scikit-learn and SciPy look into
        `sys.modules`, and would find polars or torch half imported.
        """
        if self.kind == "mlflow":
            # Else MLflow reports its use to its makers. It reads the variable at its import.
            os.environ.setdefault("MLFLOW_DISABLE_TELEMETRY", "true")
        with suppress(Exception):
            import_module("torch.utils.tensorboard" if self.kind == "tensorboard" else self.kind)

    def open(self, run: str, plan: Plan, group: str, key: str | None) -> Sink:
        """Begin a run of that name in a group, with the plan as parameters; go on with the one of
        the same `key`, if there is one."""
        return _SINKS[self.kind](self.place, run, plan, group, key)


_MLFLOW = re.compile(r"(https?://[^\s/]+(/\S*)?|sqlite:///\S.*)")


def parameters(plan: Plan) -> dict[str, Any]:
    """Return the plan's keys, dotted, and their values."""
    keys = dotted(plan.model_dump(mode="json", exclude_none=True))
    return keys | {"training.epochs": plan.training.epochs}


class _TensorBoard:
    """Event files in PLACE/RUN."""

    def __init__(
        self,
        place: str,
        run: str,
        plan: Plan,
        group: str,  # noqa: ARG002
        key: str | None,  # noqa: ARG002
    ) -> None:
        self._folder, self._plan = Path(place) / run, plan
        self._writer: Any = None

    def log(self, step: int, figures: Figures) -> None:
        if self._writer is None:
            from torch.utils.tensorboard import SummaryWriter

            # TensorBoard reads a folder as one run: hide what earlier files have from this step on.
            self._writer = SummaryWriter(str(self._folder), purge_step=step)
            self._writer.add_text("plan", f"```toml\n{self._plan.to_toml()}\n```")
        for name, value in figures.items():
            self._writer.add_scalar(name, value, step)

    def flush(self) -> None:
        if self._writer is not None:
            self._writer.flush()

    def close(self, outcome: Outcome = "FINISHED") -> None:  # noqa: ARG002
        if self._writer is not None:
            self._writer.close()


def _mlflow_name(name: str) -> str:
    """Return a name that MLflow takes: it refuses a whole batch for one other name."""
    parts = re.sub(r"[^\w./: -]|^\.(?=\.)", "_", name[:240]).split("/")
    return "/".join(part if part.strip(".") else "_" for part in parts)


class _Mlflow:
    """A run of the experiment GROUP at a tracking server or store."""

    _BATCH = 1000
    """Metrics that MLflow takes in one request."""
    _opening = threading.Lock()
    """One thread at a time sets up the tables of a new store."""

    def __init__(self, place: str, run: str, plan: Plan, group: str, key: str | None) -> None:
        from mlflow.entities import Param
        from mlflow.tracking import MlflowClient

        with self._opening:
            self._client = MlflowClient(tracking_uri=place)
            number = self._experiment(group)
        self._waiting: list[Any] = []
        query = f"tags.panmesh = '{key}'"
        before = key and self._client.search_runs([number], query, max_results=1)
        if before:
            self._run = before[0].info.run_id
            self._client.set_terminated(self._run, "RUNNING")
            return
        tags = {"panmesh": key or run}
        self._run = self._client.create_run(number, tags=tags, run_name=run).info.run_id
        named = {_mlflow_name(name): str(value) for name, value in parameters(plan).items()}
        own = [Param(name, value[:500]) for name, value in named.items()]
        self._client.log_batch(self._run, params=own)

    def _experiment(self, name: str) -> str:
        """Return the id of an experiment, made if need be. Raises UserError if it is deleted."""
        from mlflow.exceptions import MlflowException

        found = self._client.get_experiment_by_name(name)
        if found is None:
            try:
                return str(self._client.create_experiment(name))
            except MlflowException:
                # Peers end round 1 together: another may have made it meanwhile.
                if (found := self._client.get_experiment_by_name(name)) is None:
                    raise
        if found.lifecycle_stage == "deleted":
            raise UserError(
                f"the experiment {name} is deleted: give the plan another name, or restore it "
                f"(mlflow experiments restore --experiment-id {found.experiment_id})"
            )
        return str(found.experiment_id)

    def log(self, step: int, figures: Figures) -> None:
        from mlflow.entities import Metric

        now = int(1000 * time.time())
        for name, value in figures.items():
            self._waiting.append(Metric(_mlflow_name(name), value, now, step))
            if len(self._waiting) == self._BATCH:
                self.flush()

    def flush(self) -> None:
        metrics, self._waiting = self._waiting, []
        if metrics:
            self._client.log_batch(self._run, metrics=metrics)

    def close(self, outcome: Outcome = "FINISHED") -> None:
        self._client.set_terminated(self._run, outcome)


class _Wandb:
    """A run of the project PLACE, in the group GROUP."""

    def __init__(self, place: str, run: str, plan: Plan, group: str, key: str | None) -> None:
        import wandb

        entity, _, project = place.rpartition("/")
        self._run = wandb.init(
            entity=entity or None,
            project=project,
            name=run,
            group=group,
            id=key,
            resume=None if key is None else "allow",
            reinit="create_new",
            config=parameters(plan),
        )
        self._run.define_metric("*", step_metric="round")
        self._next = self._run.step

    def log(self, step: int, figures: Figures) -> None:
        # wandb drops a step below its last one, and a peer that starts again repeats rounds.
        own = max(step, self._next)
        self._next = own + 1
        self._run.log({**figures, "round": step}, step=own, commit=True)

    def flush(self) -> None:
        """Leave it to wandb, which sends in the background."""

    def close(self, outcome: Outcome = "FINISHED") -> None:
        self._run.finish(exit_code=int(outcome != "FINISHED"))


_SINKS: dict[str, type[_TensorBoard] | type[_Mlflow] | type[_Wandb]] = {
    "tensorboard": _TensorBoard,
    "mlflow": _Mlflow,
    "wandb": _Wandb,
}
