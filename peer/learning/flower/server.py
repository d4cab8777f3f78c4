"""Runs an app's ServerApp up to its first round, to learn the initial weights and the strategy.

Flower has no way to ask a ServerApp for these. So the calls that begin its rounds are replaced
while it runs, and they end it. Its central evaluation never runs, since no device has those data.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, NoReturn
from unittest.mock import patch

import numpy as np
from flwr.app import Array, ArrayRecord, ConfigRecord, Context, Message, RecordDict
from flwr.common import ndarrays_to_parameters
from flwr.server import SimpleClientManager
from flwr.server.compat.grid_client_proxy import GridClientProxy
from flwr.server.strategy import FedAvg as LegacyFedAvg
from flwr.server.workflow import DefaultWorkflow, SecAggPlusWorkflow
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import Strategy

from peer.base.logs import warn_once
from peer.errors import UserError
from peer.learning.flower.arrays import NEEDS_WEIGHTS
from peer.learning.flower.instructions import (
    EVALUATE,
    FIRST_NODE,
    TRAIN,
    Instruction,
    Instructions,
    quiet,
)
from peer.learning.flower.replies import WEIGHT, arrays_in
from peer.learning.flower.running import app_errors
from peer.learning.learner import LocalState

MOST_NODES = 1000
"""[choice] A ServerApp that waits for more nodes than there are peers is shown up to so many."""
_PATIENCE = 5
"""[choice] So often may a ServerApp count the nodes before it is taken to wait for more."""


@dataclass(frozen=True)
class ServerSide:
    """What a ServerApp has shown. `strategy` names what aggregates, within a sentence. `rounds` is
    None if it is not known. `weight_key` is the metric by which a reply is weighed."""

    initial: LocalState
    instructions: Instructions
    strategy: str
    rounds: int | None
    weight_key: str = WEIGHT


class _RoundsBegin(BaseException):
    """Ends the ServerApp. It is no Exception, so that the app does not catch it."""


class _Grid:
    """Stands in for Flower's Grid, and notes the first messages of each kind in `sent`."""

    run = SimpleNamespace(run_id=1)

    def __init__(self, nodes: int) -> None:
        self.nodes = nodes
        self.sent: dict[str, list[Message]] = {}
        self.counts = 0

    def get_node_ids(self) -> list[int]:
        self.counts += 1
        if self.counts > _PATIENCE:
            self.nodes = max(self.nodes, min(4 * self.nodes, MOST_NODES))
        return [*range(FIRST_NODE, FIRST_NODE + self.nodes)]

    def get_nodes(self) -> list[Any]:
        from flwr.proto.node_pb2 import NodeInfo

        return [NodeInfo(node_id=node) for node in self.get_node_ids()]

    def create_message(
        self, content: RecordDict, message_type: str, dst_node_id: int, *_: Any, **__: Any
    ) -> Message:
        return Message(content, dst_node_id, message_type)

    def send_and_receive(self, messages: Iterable[Message], **_: Any) -> list[Message]:
        listed = [*messages]
        kind = listed[0].metadata.message_type.partition(".")[0] if listed else TRAIN
        if kind not in (TRAIN, EVALUATE):
            raise UserError(
                f"the app's ServerApp needs the answers to a {kind}, as with analytics",
                NEEDS_WEIGHTS,
            )
        self.sent[kind] = listed
        if kind == TRAIN:
            raise _RoundsBegin
        return []

    push_messages = send_and_receive


class _Listener:
    """Has the stand-ins for the calls that begin the rounds, and what they were given."""

    def __init__(self, nodes: int) -> None:
        self.grid = _Grid(nodes)
        self.strategy: Any = None
        self.arguments: dict[str, Any] = {}
        self.is_legacy = False

    def listen(self, server: ServerApp, context: Context) -> None:
        """Run the ServerApp until its rounds would begin."""

        def run_workflow(workflow: Any, grid: object, context: Any) -> NoReturn:  # noqa: ARG001
            if isinstance(workflow.fit_workflow, SecAggPlusWorkflow):
                raise UserError(
                    "the app uses Flower's secure aggregation, which needs its server",
                    'take out its workflow and mod; a plan with share = "sums" masks the models',
                )
            self._start_legacy(strategy=context.strategy, config=context.config)

        with ExitStack() as stack:
            for kind in set(_with_subclasses(Strategy)):
                if "start" in vars(kind):
                    stack.enter_context(patch.object(kind, "start", self._noting(kind.start)))
            module = sys.modules[ServerApp.__module__]
            stack.enter_context(patch.object(module, "start_grid", self._start_legacy))
            stack.enter_context(patch.object(DefaultWorkflow, "__call__", run_workflow))
            with suppress(_RoundsBegin):
                server(self.grid, context)

    def _noting(self, start: Callable[..., Any]) -> Callable[..., Any]:
        def noting_start(strategy: Any, *given: Any, **named: Any) -> Any:
            self._take(strategy)
            call = inspect.signature(start).bind(strategy, *given, **named)
            call.apply_defaults()
            self.arguments = call.arguments
            if "evaluate_fn" in self.arguments:
                self.arguments["evaluate_fn"] = None
            for key in self.arguments.keys() & {"train_config", "evaluate_config"}:
                if self.arguments[key] is None:
                    self.arguments[key] = ConfigRecord()
            return start(*call.args, **call.kwargs)

        return noting_start

    def _start_legacy(
        self, *, strategy: Any, config: Any, server: Any = None, **_: Any
    ) -> NoReturn:
        self._take(server.strategy if server else strategy or LegacyFedAvg())
        self.arguments = {"num_rounds": config.num_rounds if config else 1}
        self.is_legacy = True
        raise _RoundsBegin

    def _take(self, strategy: Any) -> None:
        self.strategy = strategy
        while strategy is not None:
            names = " ".join(kind.__name__ for kind in type(strategy).__mro__)
            if "DifferentialPrivacy" in names or "DPFedAvg" in names:
                raise UserError(
                    f"the privacy of {type(strategy).__name__} needs a server that all trust",
                    "take it out; noise that the ClientApp adds, as by LocalDpMod, stays",
                )
            if "FedXgb" in names:
                raise UserError("the app learns trees, which cannot be averaged", NEEDS_WEIGHTS)
            for name in ("aggregate_train", "aggregate_fit"):
                if not getattr(getattr(strategy, name, None), "__module__", "flwr.").startswith(
                    "flwr."
                ):
                    warn_once(
                        f"{type(strategy).__name__}.{name} never runs: peers take the arrays of a "
                        "reply as the whole trained model, and no config can depend on replies"
                    )
            for key, least in vars(strategy).items():
                if key.startswith("min_") and key.endswith(("nodes", "clients")):
                    self.grid.nodes = max(self.grid.nodes, int(least))
            strategy = getattr(strategy, "strategy", None)


def _seeding(default_rng: Callable[..., Any]) -> Callable[..., Any]:
    """All peers must draw the same initial weights, also from a generator without a seed."""

    def seeded_rng(seed: Any = None) -> Any:
        # A module that is imported meanwhile may keep this function for ever.
        is_in_place = np.random.default_rng is seeded_rng
        return default_rng(np.random.randint(2**31) if seed is None and is_in_place else seed)

    return seeded_rng


def _with_subclasses(kind: Any) -> Iterator[Any]:
    yield kind
    for subclass in kind.__subclasses__():
        yield from _with_subclasses(subclass)


def server_side(
    server: ServerApp,
    run_config: Mapping[str, Any],
    *,
    nodes: int,
    seed: int,
    ask_client: Callable[[], LocalState],
) -> ServerSide:
    """Return what a ServerApp would do with so many `nodes`.

    `ask_client` returns the initial weights where the strategy has none. Raises UserError if the
    ServerApp fails, or does what peers cannot do without it.
    """
    heard = _Listener(nodes)
    seeding = patch.object(np.random, "default_rng", _seeding(np.random.default_rng))
    with quiet(), seeding, app_errors("the app's ServerApp has failed"):
        heard.listen(server, Context(1, 1, {}, RecordDict(), dict(run_config)))
        if heard.is_legacy:
            return _of_legacy(heard, seed, ask_client)
    if not heard.grid.sent.get(TRAIN):
        raise UserError("the app's ServerApp asks nobody to train", "let it run at least one round")
    return _of_messages(heard, seed)


def _of_messages(heard: _Listener, seed: int) -> ServerSide:
    strategy = heard.strategy
    grid = heard.grid
    first = grid.sent[TRAIN][0].content
    record = first.array_records[Instruction.of(TRAIN, first, 1).arrays_key]
    has_configs = strategy is not None and "train_config" in heard.arguments
    configs = {k: heard.arguments.get(f"{k}_config", ConfigRecord()) for k in (TRAIN, EVALUATE)}
    if not has_configs:
        warn_once(
            "the app's ServerApp has a loop of its own, so every training and evaluation gets the "
            "config of its first message, with the round counted on; a Strategy would be asked for "
            "each"
        )

    def configure(kind: str, t: int) -> Iterable[Message]:
        if (kind, t) == (TRAIN, 1):
            return grid.sent[TRAIN]
        if not has_configs:
            return grid.sent.get(kind, ()) if t == 1 else ()
        grid.counts = 0
        return [*getattr(strategy, f"configure_{kind}")(t, record, configs[kind], grid)]

    return ServerSide(
        arrays_in(record),
        Instructions(configure, seed, configs[EVALUATE]),
        "own aggregation" if strategy is None else f"strategy {type(strategy).__name__}",
        heard.arguments.get("num_rounds"),
        getattr(strategy, "weighted_by_key", WEIGHT),
    )


def _of_legacy(heard: _Listener, seed: int, ask_client: Callable[[], LocalState]) -> ServerSide:
    strategy = heard.strategy
    clients = SimpleClientManager()
    clients.wait_for = lambda *_, **__: True  # nobody else will come
    for node in heard.grid.get_node_ids():
        clients.register(GridClientProxy(node, heard.grid, 1))
    if (parameters := strategy.initialize_parameters(clients)) is None:
        initial = ask_client()
        parameters = ndarrays_to_parameters([*initial.values()])
    else:
        kind = parameters.tensor_type
        tensors = enumerate(parameters.tensors)
        initial = arrays_in({str(place): Array("", (), kind, data) for place, data in tensors})

    def configure(kind: str, t: int) -> Iterator[Message]:
        verb = "fit" if kind == TRAIN else kind
        for client, order in getattr(strategy, f"configure_{verb}")(t, parameters, clients):
            if len(order.parameters.tensors) != len(initial):
                raise UserError("the app's strategy sends arrays beside the model", NEEDS_WEIGHTS)
            records = {"parameters": ArrayRecord(), "config": ConfigRecord(order.config)}
            content = RecordDict({f"{verb}ins.{key}": own for key, own in records.items()})
            yield Message(content, client.node_id, kind)

    name = f"strategy {type(strategy).__name__}"
    rounds = heard.arguments["num_rounds"]
    return ServerSide(initial, Instructions(configure, seed, {}), name, rounds)
