"""What a process of a Ray node does around a run: it gets ready, and reports what went wrong."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any, NamedTuple

from peer.base.logs import collected_warnings
from peer.base.user_code import import_module, user_code_errors
from peer.errors import UserError
from peer.learning.from_samples import provide
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.ray_project import ProjectCopy, in_project, on_this_node

CANNOT_TRAVEL = "an object of your code or data cannot be sent to the nodes"
TRAVEL_HINT = "define it in a file of the working directory, without open files or locks in it"
_INSTALL = "install the same packages on every node; only your project's folder is sent"
_TRAINERS = ("flwr", "lightning", "pytorch_lightning")
_makers: dict[ComputeOptions, PopulationMaker] = {}
"""The maker of this process's last run: the next run may use its engine."""


@dataclass(frozen=True)
class Needs:
    """What a node must have for a run.

    `dataset` is a reference into Ray's store, or None, and `key` is its `data_key`. It is fetched
    only when the project is there, whose classes it may name.
    """

    versions: Mapping[str, str]
    has_project: bool
    modules: tuple[str, ...]
    key: tuple[Any, ...] = ()
    dataset: Any = None

    def meet(self, stack: ExitStack) -> None:
        """Get this process ready, until the stack closes. Raises UserError."""
        if (here := _versions_of(self.versions)) != self.versions:
            problem = f"a node of the cluster has {here}, this machine {dict(self.versions)}"
            raise UserError(problem, _INSTALL)
        if self.has_project:
            stack.enter_context(in_project())
        for module in self.modules:
            import_module(module, "your code")
        if self.dataset is not None:
            provide(self.key, _fetched(self.dataset))


def _fetched(reference: Any) -> Any:
    import ray

    with user_code_errors(CANNOT_TRAVEL, TRAVEL_HINT):
        return ray.get(reference)


class Finished(NamedTuple):
    """A run's files by their paths in its directory, and what it has warned of."""

    files: dict[str, bytes]
    notes: list[str]


def make_run(sent: list[Any], needs: Needs, counter: Any, workers: int) -> Finished:
    """Make a `RunTask` with so many `workers` of the engine. Raises UserError.

    `sent` has its reference. Outside a list, Ray would fetch it before the project is there.
    """
    with explaining(), ExitStack() as stack, collected_warnings() as notes:
        needs.meet(stack)
        (task,) = _fetched(sent)
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="panmesh-")), "run")
        compute = on_this_node(task.compute)
        maker = _maker_for(compute, workers)
        if ProjectCopy.current is not None:
            stack.callback(maker.close)  # the process ends with this run, and so must its engine
        report = partial(counter.report.remote, task.folder)
        replace(task, folder=folder, compute=compute).run(maker, report)
        paths = [path for path in folder.rglob("*") if path.is_file()]
        files = {str(path.relative_to(folder)): path.read_bytes() for path in paths}
        return Finished(files, [*map(_with_users_paths, notes)])


def _maker_for(compute: ComputeOptions, workers: int) -> PopulationMaker:
    if compute not in _makers:
        for maker in _makers.values():
            maker.close()
        _makers.clear()
        _makers[compute] = PopulationMaker(compute, workers=workers)
    return _makers[compute]


@contextmanager
def explaining() -> Iterator[None]:
    """Let a UserError of the block say what the node lacks, where that is its cause."""
    try:
        yield
    except UserError as error:
        message, hint = _with_users_paths(error.message), _with_users_paths(error.hint)
        if remedy := _remedy_for(error):
            message, hint = f"on a node of the cluster: {message}", remedy
        # Its kind stays, since a comparison can go on after an error of the ServerApp.
        raise type(error)(message, hint) from None
    finally:
        if ProjectCopy.current is not None:
            ProjectCopy.current.check()


def _remedy_for(error: BaseException | None) -> str:
    while error is not None:
        if isinstance(error, ImportError):
            return _INSTALL
        if isinstance(error, FileNotFoundError):
            return "read it by a relative path within your project, or put it on every node"
        error = error.__cause__
    return ""


def _with_users_paths(text: str) -> str:
    copy = ProjectCopy.current
    return text.replace(copy.base, "") if copy else text


def versions() -> dict[str, str]:
    """Return the versions on which the numbers of this process's runs depend."""
    trainers = [name for name in _TRAINERS if name in sys.modules]
    return _versions_of(["panmesh", "torch", "numpy", *trainers])


def _versions_of(names: Iterable[str]) -> dict[str, str]:
    found = {}
    for name in names:
        try:
            found[name] = version(name).partition("+")[0]  # without the build: +cpu, +cu128
        except PackageNotFoundError:
            found[name] = "none"
    return found
