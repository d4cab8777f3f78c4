"""Peers hosted by one process: the `--replicas` of a command, a federation in a notebook.

Each has its own sockets, state and index; they share the import and the memory of torch, one thread
that trains, and one ZeroMQ context.
"""

from __future__ import annotations

import asyncio
import shutil
import sys
import tempfile
import threading
import weakref
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, ExitStack, nullcontext, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import zmq.asyncio

from peer.base.logs import log_fields, warn_once
from peer.compute.surroundings import plain_torch
from peer.errors import UserError, first_failure, install
from peer.metrics.rows import MetricRow
from peer.network.wire.address import is_loopback, parse_address
from peer.plan import Plan
from peer.rounds.result import Result
from peer.runtime.health.file_limit import allow_open_files, warn_of_few_files
from peer.runtime.node import LearnerFactory, Peer
from peer.runtime.python.hosted import Hosted, hosted_for
from peer.runtime.python.progress import device_news
from peer.settings import PeerSettings
from peer.system import event_loop
from peer.wording import flag

INTERRUPTIBLE = 0.2
"""Seconds after which a caller that waits for its peers can be interrupted, at the latest."""

StartCoordinator = Callable[[Plan, Path], AbstractAsyncContextManager[str]]
"""Serves a plan with a state directory during a block, and yields its address."""
_coordinators: list[StartCoordinator] = []


def _metrics(settings: PeerSettings, peers: Sequence[Peer]) -> AbstractAsyncContextManager[None]:
    """Return the metrics server of a process's peers, a null context without `--metrics`.

    Raises UserError for an address beyond loopback, and without prometheus_client.
    """
    if settings.metrics is None:
        return nullcontext()
    address = parse_address(settings.metrics, listening=True)
    if not (settings.insecure or is_loopback(address.host)):
        raise UserError(
            f"metrics are served without keys: anybody who reaches {address.host} could read them",
            "give " + flag("metrics", "127.0.0.1:PORT") + ", or say " + flag("insecure", True),
        )
    try:
        from peer.runtime.health.prometheus import metrics_served
    except ImportError:
        raise UserError(
            flag("metrics") + " needs prometheus_client, which is not installed",
            install("prometheus"),
        ) from None
    return metrics_served(
        address, lambda: [seen for peer in peers if (seen := peer.health()) is not None]
    )


async def host(
    settings: PeerSettings,
    *,
    plan: Plan | None = None,
    make_learner: LearnerFactory | None = None,
    on_round: Callable[[Plan, MetricRow], None] | None = None,
    worker: ThreadPoolExecutor | None = None,
) -> list[Result]:
    """Run `settings.replicas` peers to their last round; return their results in order.

    The arguments are those of `Peer`; a `worker` that is given stays open. Raises what the first
    failing peer raises; the others are then ended cleanly.
    """
    if settings.replicas > 1:  # each peer counts only its own files
        warn_of_few_files(max(settings.replicas, plan.n if plan else 0), settings.replicas)
    training = worker or ThreadPoolExecutor(1, thread_name_prefix="train")
    context = zmq.asyncio.Context()
    first_address: asyncio.Future[str] = asyncio.get_running_loop().create_future()
    peers: list[Peer] = []

    async def one(number: int) -> Result:
        mine = settings.replica(number)
        if number and not settings.bootstrap:
            others = [*settings.peer, await first_address]
            mine = mine.model_copy(update={"peer": others})
        with log_fields(**({"replica": number} if settings.replicas > 1 else {})):
            peer = Peer(
                mine,
                plan=plan,
                make_learner=make_learner,
                on_round=on_round,
                on_listening=None if number else first_address.set_result,
                worker=training,
                context=context,
            )
            peers.append(peer)
            return await peer.run()

    try:
        async with _metrics(settings, peers), asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(one(number), name=f"replica-{number}")
                for number in range(settings.replicas)
            ]
    except BaseExceptionGroup as failures:
        raise first_failure(failures) from None
    finally:
        if worker is None:
            training.shutdown(wait=False, cancel_futures=True)
        context.term()
    return [task.result() for task in tasks]


def run(
    plan: Plan | dict[str, Any] | None = None,
    *,
    make_learner: LearnerFactory | None = None,
    on_round: Callable[[Plan, MetricRow], None] | None = None,
    **settings: Any,
) -> list[Result]:
    """Run peers in this process and return their results; blocks, in a notebook too.

    With `bootstrap`, a ticket or an address, it joins a federation as one device. With a `plan`
    alone it runs the whole federation here over real sockets, with a coordinator if the method has
    one. With a `plan`, `index` and `peer` it runs one peer of it.

    `settings` are those of `PeerSettings`. `data`, `model`, `task`, `train` and `evaluate` may be
    objects, with `label`, `site` and the other options, as in `simulate_sites`; notes are a
    `PanmeshWarning`. Beside a `plan`, `metric` names the number of `evaluate` that decides, and
    `direction` is "max" or "min".
    `flower` is the folder of a Flower app, a script, or a ClientApp, client_fn or NumPyClient, with
    dicts as `run_config` and `node_config`.
    Without `state` a temporary directory holds the state, until no result is used any more.

    Ctrl-C ends the peers cleanly and frees their ports and locks before KeyboardInterrupt is
    raised, after the current training step (at once when Ctrl-C comes again). Raises UserError and
    StateError.

    Examples:
        >>> from panmesh import Plan, run
        >>> results = run(Plan(n=2, rounds=1, data="digits"))  # both peers, in this process
        >>> [result.index for result in results]
        [0, 1]
    """
    if make_learner is not None and settings.get("flower") is not None:
        raise UserError("flower and make_learner exclude each other", "leave one out")
    scratch = None
    if "state" not in settings:
        scratch = _Scratch()
        settings["state"] = scratch.path
    threads = sys.modules["torch"].get_num_threads() if "torch" in sys.modules else None
    try:
        with plain_torch(), hosted_for(plan, settings) as hosted, ExitStack() as stack:
            allow_open_files(hosted.settings.replicas)
            if scratch is not None and hosted.settings.is_invited:
                warn_once(
                    "state is not given, so this device loses its membership and its model when "
                    "the program ends; each new state takes a use of the ticket"
                )
            if on_round is None and not (hosted.is_whole or hosted.settings.quiet):
                on_round = stack.enter_context(device_news())
            peers = partial(host, make_learner=make_learner, on_round=on_round)
            results = _Hosting(partial(_with_coordinator, hosted, peers)).wait()
    except BaseException:
        if scratch is not None:
            scratch.remove()
        raise
    finally:
        if threads is not None:
            sys.modules["torch"].set_num_threads(threads)
    return [
        replace(
            result, keeps=scratch, site=hosted.site_of(result.index), device=hosted.settings.device
        )
        for result in results
    ]


def offer_coordinator(start: StartCoordinator) -> None:
    """Let `run` start coordinators. `panmesh` does so, as this package knows nothing of them."""
    _coordinators[:] = [start]


async def _with_coordinator(
    hosted: Hosted, peers: Callable[..., Awaitable[list[Result]]], worker: ThreadPoolExecutor
) -> list[Result]:
    """Run the `peers`, and beside them the coordinator that a whole federation may need."""
    plan = hosted.plan
    settings = hosted.settings
    if plan is None or not (hosted.is_whole and plan.traits.is_central):
        return await peers(settings, plan=plan, worker=worker)
    if not _coordinators:
        raise UserError(f"the method {plan.method} has one coordinator", "import run from panmesh")
    try:
        async with _coordinators[0](plan, settings.state / "coordinator") as address:
            return await peers(settings.model_copy(update={"bootstrap": [address]}), worker=worker)
    except BaseExceptionGroup as failures:
        raise first_failure(failures) from None


class _Scratch:
    """A temporary directory that is there as long as this object is, or until `remove`."""

    def __init__(self) -> None:
        self.path = Path(tempfile.mkdtemp(prefix="panmesh-"))
        # Unlike TemporaryDirectory's, it says nothing of it: to end by itself is what it is for.
        self.remove = weakref.finalize(self, shutil.rmtree, self.path, ignore_errors=True)


class _Hosting:
    """Peers in a thread of their own: a notebook's is busy with the notebook's event loop."""

    def __init__(self, work: Callable[[ThreadPoolExecutor], Awaitable[list[Result]]]) -> None:
        self._work = work
        self._ended = threading.Event()
        self._unwanted = threading.Event()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._task: asyncio.Task[None] | None = None
        self._results: list[Result] = []
        self._failure: BaseException | None = None
        self._thread = threading.Thread(target=self._run, name="panmesh", daemon=True)

    def wait(self) -> list[Result]:
        """Run the peers and return their results, or raise what they did.

        Whatever interrupts the waiting cancels the peers, and is raised when they have ended.
        """
        self._thread.start()
        try:
            self._join()
        except BaseException:
            self._cancel()
            self._join()
            raise
        if self._failure is not None:
            raise self._failure
        return self._results

    def _join(self) -> None:
        # By turns: what is raised in a thread from outside comes between two of them only.
        while not self._ended.wait(INTERRUPTIBLE):
            pass

    def _cancel(self) -> None:
        self._unwanted.set()
        if self._loop is not None and self._task is not None:
            with suppress(RuntimeError):  # the loop has ended in the meantime
                self._loop.call_soon_threadsafe(self._task.cancel)

    def _run(self) -> None:
        try:
            with ThreadPoolExecutor(1, thread_name_prefix="train") as worker:
                event_loop.run(self._main(worker))
        except BaseException as error:  # handed to the caller's thread
            self._failure = error
        finally:
            self._ended.set()

    async def _main(self, worker: ThreadPoolExecutor) -> None:
        self._loop, self._task = asyncio.get_running_loop(), asyncio.current_task()
        if not self._unwanted.is_set():  # else nobody could cancel the task
            self._results = await self._work(worker)
