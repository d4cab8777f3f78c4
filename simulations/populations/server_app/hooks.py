"""What is changed in Flower while a ServerApp runs, so that it can be repeated and watched."""

from __future__ import annotations

import itertools
import logging
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor, Future
from contextlib import ExitStack, contextmanager
from threading import Event
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import patch

from flwr.app import ArrayRecord, Context
from flwr.server import History, Server, SimpleClientManager
from flwr.serverapp.strategy import Result

from peer.learning.flower.instructions import record_of
from peer.learning.flower.private_names import (
    POOL_OF_SERVER,
    UPDATES_NODES,
    WORKFLOW_MODEL,
    located,
)
from peer.learning.flower.replies import numbers_in
from simulations.populations.server_app.grid import too_few_nodes


class News(NamedTuple):
    """The ServerApp's model, and the numbers of its central evaluation; None and {} if not new."""

    model: ArrayRecord | None
    central: dict[str, float]


class Watch:
    """Looks into the objects in which Flower keeps a ServerApp's model and results."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.latest: dict[type, Any] = {}
        self._seen: dict[str, object] = {}

    def news(self) -> News:
        """Return what has changed since the last call."""
        result, server, history = map(self.latest.get, (Result, Server, History))
        model, central = None, {}
        if self._is_new("workflow", kept := self._context.state.array_records.get(WORKFLOW_MODEL)):
            model = kept
        if self._is_new("server", parameters := getattr(server, "parameters", None)):
            model = record_of(parameters)
        if history is not None and self._is_new("history", _last(history.losses_centralized)):
            t, loss = history.losses_centralized[-1]
            series = history.metrics_centralized.items()
            central = {"loss": loss} | {name: own[-1][1] for name, own in series if own[-1][0] == t}
        if result is not None:
            if self._is_new("result", result.arrays):
                model = result.arrays
            if self._is_new("central", found := _last(result.evaluate_metrics_serverapp.values())):
                central = found
        return News(model, numbers_in(central))

    def _is_new(self, name: str, found: object) -> bool:
        before, self._seen[name] = self._seen.get(name), found
        return bool(found) and found is not before


def _last(items: Iterable[Any]) -> Any:
    return next(reversed([*items]), None)


class _Done(Future[Any]):
    """A finished call that knows its `place` among those of its pool."""

    place = 0


class _InTurn(Executor):
    """A pool of threads without threads: each call is made when it is submitted."""

    def __init__(self, **_: Any) -> None:
        self._places = itertools.count()

    def submit(self, call: Callable[..., Any], /, *given: Any, **named: Any) -> _Done:
        done = _Done()
        done.place = next(self._places)
        try:
            done.set_result(call(*given, **named))
        except Exception as error:  # the strategy gets it as a failure
            done.set_exception(error)
        return done


def _in_order(fs: Iterable[_Done], **_: Any) -> tuple[list[_Done], list[_Done]]:
    return sorted(fs, key=lambda done: done.place), []


def _wait_for(manager: Any, num_clients: int, timeout: int = 0) -> bool:  # noqa: ARG001
    if (n := manager.num_available()) < num_clients:
        raise too_few_nodes(n)
    return True


@contextmanager
def watched(context: Context) -> Iterator[Watch]:
    """Yield the watch of the ServerApp that runs in the block, with `context`."""
    watch = Watch(context)

    def noting(kind: type, method: Callable[..., Any]) -> Callable[..., Any]:
        def call(own: Any, *given: Any, **named: Any) -> Any:
            watch.latest[kind] = own
            return method(own, *given, **named)

        return call

    with ExitStack() as stack:
        # A Server may have been made on import, but Flower asks for its manager when it starts it.
        for kind, name in ((Result, "__init__"), (History, "__init__"), (Server, "client_manager")):
            stack.enter_context(patch.object(kind, name, noting(kind, getattr(kind, name))))
        yield watch


@contextmanager
def in_one_thread() -> Iterator[None]:
    """Make Flower quiet and repeatable for a block.

    Its `Server` would call the nodes from a pool of threads, and sum their replies in any order.
    """
    with ExitStack() as stack:
        update = getattr(*located(UPDATES_NODES))

        def update_until_the_end(grid: Any, manager: Any, stop: Event, *others: Any) -> None:
            stack.callback(stop.set)  # Flower does so only after the app's last round
            update(grid, manager, stop, *others)

        futures = SimpleNamespace(ThreadPoolExecutor=_InTurn, wait=_in_order)
        for owner, name, stand_in in (
            (*located(POOL_OF_SERVER), SimpleNamespace(futures=futures)),
            (*located(UPDATES_NODES), update_until_the_end),
            (SimpleClientManager, "wait_for", _wait_for),
        ):
            stack.enter_context(patch.object(owner, name, stand_in))
        logger = logging.getLogger("flwr")
        stack.callback(logger.setLevel, logger.level)
        logger.setLevel(logging.ERROR)
        yield
