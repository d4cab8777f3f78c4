"""Watches a ServerApp's strategies in its dry run, and stands in for what must not run."""

from __future__ import annotations

import inspect
import random
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, nullcontext, suppress
from functools import partial, wraps
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import flwr.server.strategy
import flwr.serverapp.strategy
from flwr.app import Array, ArrayRecord
from flwr.common import ndarrays_to_parameters
from flwr.server import Server, SimpleClientManager
from flwr.server.workflow import DefaultWorkflow, SecAggPlusWorkflow

from peer.errors import UserError
from peer.learning.flower import private_names
from peer.learning.flower.arrays import NEEDS_WEIGHTS
from peer.learning.flower.instructions import TRAIN, record_of
from peer.learning.flower.rehearsal.grid import EnoughSeen, NotingGrid
from peer.learning.flower.rehearsal.own_code import (
    has_own_methods,
    is_flowers,
    may_react,
    notes_undone,
)
from peer.learning.flower.rehearsal.transcript import Central, NeedsServerError, Setting
from peer.learning.flower.replies import arrays_in
from peer.learning.flower.running import app_errors
from peer.learning.flower.server_rules import WEIGHTED_MEAN, known_rule_of, optimiser_of
from peer.learning.learner import LocalState

_AGGREGATIONS = ("aggregate_train", "aggregate_fit")
_CONFIGURATIONS = ("configure_train", "configure_fit")
_TRAINING_SHARES = {"fraction_train": "min_train_nodes", "fraction_fit": "min_fit_clients"}
_MOST_SLEEPS = 10_000
"""[choice] A ServerApp that sleeps so often without a message has nothing more to say."""


class Watch:
    """Sees which strategies a ServerApp uses, and what they do. Its patches go onto the `stack`."""

    def __init__(self, setting: Setting, grid: NotingGrid, stack: ExitStack) -> None:
        self.transcript = grid.transcript
        self.refusal: NeedsServerError | None = None
        self.grid = grid
        self._setting = setting
        self._stack = stack
        self._strategies: list[Any] = []
        self._with_start: set[type] = set()
        self._starts = 0
        self._is_in_start = False
        self._sleeps = 0, 0  # how many, and after how many messages

    def begin(self) -> None:
        """Put the stand-ins in place."""
        for kind in _flowers_strategies():
            for name in vars(kind).keys() & _CONFIGURATIONS:
                self._wrap(kind, name, self._configure)
            for name in vars(kind).keys() & _AGGREGATIONS:
                self._wrap(kind, name, partial(self._aggregate, kind.__name__))
        base = flwr.serverapp.strategy.Strategy
        for kind in _with_subclasses(base):
            self._watch_start_of(kind)
        on_new_class = classmethod(lambda kind, **_: self._watch_start_of(kind))
        self._stack.enter_context(patch.object(base, "__init_subclass__", on_new_class))
        self._wrap(*private_names.located(private_names.MAKES_SERVER), self._make_server)
        for module, name in map(private_names.located, private_names.STARTS_NODE_UPDATES):
            self._wrap(module, name, self._register_clients)
        self._wrap(DefaultWorkflow, "__call__", self._run_workflow)
        self._wrap(SecAggPlusWorkflow, "__call__", self._refuse_secure_aggregation)
        self._wrap(time, "sleep", self._sleep)

    def _watch_start_of(self, kind: type) -> None:
        """A class may have its `start` from a mixin that is no Strategy."""
        for owner in {base for base in kind.__mro__ if "start" in vars(base)} - self._with_start:
            self._with_start.add(owner)
            self._wrap(owner, "start", self._start)

    def _wrap(self, owner: Any, name: str, handle: Callable[..., Any]) -> None:
        real = getattr(owner, name)

        @wraps(real)
        def wrapped(*given: Any, **named: Any) -> Any:
            return handle(real, *given, **named)

        self._stack.enter_context(patch.object(owner, name, wrapped))

    def _sleep(self, real: Any, seconds: float) -> None:
        if threading.current_thread().daemon:  # a library's, which waits in the background
            real(seconds)
            return
        count, messages = self._sleeps
        self._sleeps = (count + 1 if messages == self.grid.messages else 0), self.grid.messages
        if count > _MOST_SLEEPS:
            raise EnoughSeen

    def _refuse(self, message: str, hint: str) -> None:
        self.refusal = NeedsServerError(message, hint)
        raise self.refusal

    def _refuse_secure_aggregation(self, *_: Any, **__: Any) -> None:
        self._refuse(
            "the app uses Flower's secure aggregation, which needs its server",
            'take out its workflow and mod; a plan with share = "sums" masks the models',
        )

    # Strategies of both of Flower's APIs.

    def _take(self, strategy: Any) -> None:
        """Note a strategy that is about to be used, and those that it wraps."""
        transcript = self.transcript
        while strategy is not None and not any(strategy is own for own in self._strategies):
            self._strategies.append(strategy)
            self._refuse_what_needs_a_server(strategy)
            self._let_all_nodes_take_part(strategy)
            transcript.strategy = transcript.strategy or type(strategy).__name__
            transcript.has_own_steps |= has_own_methods(strategy)
            transcript.may_react |= may_react(strategy)
            transcript.weight_key = getattr(strategy, "weighted_by_key", transcript.weight_key)
            for name in (*_AGGREGATIONS, "aggregate_evaluate"):
                if hasattr(strategy, name):
                    self._wrap(strategy, name, partial(self._despite_errors, strategy, name))
            strategy = getattr(strategy, "strategy", None)

    def _let_all_nodes_take_part(self, strategy: Any) -> None:
        """All peers train, and each needs a config. Note how many the strategy would sample."""
        transcript, told = self.transcript, vars(strategy)
        for key, value in [*told.items()]:
            is_minimum = key.startswith("min_") and key.endswith(("nodes", "clients"))
            if is_minimum and isinstance(value, int):
                told[key] = min(value, transcript.nodes)
        for share, minimum in _TRAINING_SHARES.items():
            if told.get(share):
                sampled = max(int(transcript.nodes * told[share]), told.get(minimum, 1))
                transcript.sampled = min(sampled, transcript.sampled or sampled)
                told[share] = 1.0
        if told.get("fraction_evaluate"):
            told["fraction_evaluate"] = 1.0

    def _refuse_what_needs_a_server(self, strategy: Any) -> None:
        names = " ".join(kind.__name__ for kind in type(strategy).__mro__)
        if "DifferentialPrivacy" in names or "DPFedAvg" in names:
            self._refuse(
                f"the privacy of {type(strategy).__name__} needs a server that all trust",
                "take it out; noise that the ClientApp adds, as by LocalDpMod, stays",
            )
        if "FedXgb" in names:
            self._refuse("the app learns trees, which cannot be averaged", NEEDS_WEIGHTS)

    def _despite_errors(
        self, strategy: Any, name: str, real: Any, *given: Any, **named: Any
    ) -> Any:
        """Let a strategy's method fail as if it had no replies, so that later configs still show.

        That is to be expected with stand-ins, which lack the app's metrics.
        """
        if self.grid.is_closed:
            raise EnoughSeen
        self.grid.is_round_over = True
        undone = notes_undone(strategy, self.transcript.withheld)
        try:
            with (
                nullcontext() if self.grid.has_real_replies else undone,
                app_errors("the app's ServerApp has failed"),
                suppress(EnoughSeen),
            ):
                result = real(*given, **named)
                if name in _AGGREGATIONS and (made := result[0]) is not None:
                    self.grid.show(made if isinstance(made, ArrayRecord) else record_of(made))
                return result
        except NeedsServerError:
            raise
        except UserError as error:
            if self.grid.has_real_replies:
                self.transcript.failure = self.transcript.failure or error.message
            if name in _AGGREGATIONS:
                self.grid.forget_replies()
            if hasattr(strategy, "aggregate_fit"):
                return None, {}
            return None if name == "aggregate_evaluate" else (None, None)
        raise EnoughSeen

    def _configure(self, real: Any, strategy: Any, *given: Any, **named: Any) -> Any:
        self._take(strategy)
        return real(strategy, *given, **named)

    def _aggregate(self, kind: str, real: Any, strategy: Any, *given: Any, **named: Any) -> Any:
        """Note the rule and the optimiser that Flower's class `kind` is about to apply."""
        self._take(strategy)
        transcript = self.transcript
        if transcript.rounds:
            now = transcript.rounds[-1]
            t = given[0] if given else named["server_round"]
            number = next(at for at, own in enumerate(self._strategies) if own is strategy)
            now.optimiser = optimiser_of(kind, strategy, number, t) or now.optimiser
            if transcript.known is None:
                transcript.known = known_rule_of(kind, strategy, len(now.instructions[TRAIN]))
                if transcript.known.rule != WEIGHTED_MEAN:
                    transcript.comparison.prefer(transcript.known.rule)
        return real(strategy, *given, **named)

    def _declare(self, rounds: Any) -> int:
        """Note the rounds that a loop announces, and return them; 0 if they are no number."""
        self._starts += 1
        self.transcript.has_own_steps |= self._starts > 1
        self.grid.expects_own_code |= rounds == 1  # it is called in a loop, or else costs little
        is_known = isinstance(rounds, int)
        self.transcript.declared = rounds if is_known and self._starts == 1 else None
        return rounds if is_known else 0

    def _central(
        self, central: Central | None, record: ArrayRecord, call: Callable[[], Any]
    ) -> Any:
        """Note a central evaluation, and `call` it only among real replies."""
        if self.grid.is_closed:
            raise EnoughSeen
        transcript = self.transcript
        self.grid.show(record)
        if central is None:
            return None
        if transcript.rounds and central.t:
            transcript.rounds[-1].central = central
        return call() if self.grid.has_real_replies else None

    # The Message API.

    def _start(self, real: Any, strategy: Any, *given: Any, **named: Any) -> Any:
        if self._is_in_start:  # it is the `super().start` of one that is noted
            return real(strategy, *given, **named)
        self._take(strategy)
        call = inspect.signature(real).bind(strategy, *given, **named)
        call.apply_defaults()
        # An own `start` may pass its keywords on without naming them.
        passed_on = [own for own in call.arguments.values() if type(own) is dict]
        arguments = next((own for own in passed_on if "evaluate_fn" in own), call.arguments)
        last = self._declare(arguments.get("num_rounds", named.get("num_rounds")))
        self.transcript.evaluate_config = dict(arguments.get("evaluate_config") or {})
        function: Any = arguments.get("evaluate_fn")

        self.transcript.may_react |= may_react(strategy, [*call.arguments.values()][1:])

        def stand_in(*given: Any, **named: Any) -> Any:
            values = [*given, *named.values()]
            record = next((own for own in values if isinstance(own, ArrayRecord)), ArrayRecord())
            t = next((own for own in values if type(own) is int), len(self.transcript.rounds))
            # An own `start` may hand over more than the round and the arrays.
            kept = [*map(_kept, given)], {key: _kept(own) for key, own in named.items()}
            central = Central(partial(_evaluated, function, *kept), t, last or t)
            return self._central(central, record, partial(function, *given, **named))

        if function is not None:
            arguments["evaluate_fn"] = None if self._setting.has_plain_server else stand_in
        with (
            patch.object(self, "_is_in_start", True),
            patch.object(self.grid, "is_in_flowers_loop", True),
        ):
            return real(*call.args, **call.kwargs)

    # The older API.

    def _make_server(self, real: Any, *given: Any, **named: Any) -> Any:
        server, config = real(*given, **named)
        if self._setting.has_plain_server:
            server = Server(client_manager=SimpleClientManager(), strategy=server.strategy)
        self.transcript.has_own_steps |= any(
            map(has_own_methods, (server, server.client_manager()))
        )
        self.grid.is_in_flowers_loop = True
        self._take_legacy(server.strategy, config.num_rounds)
        return server, config

    def _run_workflow(self, real: Any, workflow: Any, grid: Any, context: Any) -> None:
        if isinstance(workflow.fit_workflow, SecAggPlusWorkflow):
            self._refuse_secure_aggregation()
        parts = (workflow.fit_workflow, workflow.evaluate_workflow)
        self.transcript.has_own_steps |= not all(map(is_flowers, parts))
        self._take_legacy(context.strategy, context.config.num_rounds)
        with patch.object(self.grid, "is_in_flowers_loop", True):
            real(workflow, grid, context)

    def _take_legacy(self, strategy: Any, rounds: int) -> None:
        self._take(strategy)
        last = self._declare(rounds)
        function = strategy.evaluate
        is_flowers_and_empty = is_flowers(function) and not getattr(strategy, "evaluate_fn", True)

        def evaluate(t: int, arrays: LocalState) -> Mapping[str, Any] | None:
            found = function(t, ndarrays_to_parameters([*arrays.values()]))
            return found and {**found[1], "loss": found[0]}

        def stand_in(real: Any, server_round: int, parameters: Any) -> Any:
            central = None if is_flowers_and_empty else Central(evaluate, server_round, last)
            call = partial(real, server_round, parameters)
            return self._central(central, record_of(parameters), call)

        def configure(real: Any, server_round: int, parameters: Any, client_manager: Any) -> Any:
            if self.grid.is_closed:
                raise EnoughSeen
            # The strategy may change the weights that it sends.
            self.transcript.initial = self.transcript.initial or arrays_in(record_of(parameters))
            return real(server_round, parameters, client_manager)

        self._wrap(strategy, "evaluate", stand_in)
        self._wrap(strategy, "configure_fit", configure)

    def _register_clients(self, _real: Any, grid: Any, manager: Any) -> tuple[Any, Any, Any]:
        """Register all nodes at once, without Flower's thread, which would outlive an early end."""
        self._wrap(manager, "wait_for", lambda *_, **__: True)  # nobody else will come
        self._wrap(manager, "sample", self._sample)
        for node in self.grid.get_node_ids():
            manager.register(private_names.client_proxy(node, grid))
        is_done = threading.Event()
        is_done.set()
        return SimpleNamespace(join=lambda: None), threading.Event(), is_done

    def _sample(self, real: Any, *given: Any, **named: Any) -> Any:
        """The choice of the client that makes the initial weights must not change their draws."""
        state = random.getstate()
        clients = real(*given, **named)
        if not self.transcript.initial:
            random.setstate(state)
        return clients


def _kept(argument: Any) -> Any:
    """Return an argument of a central evaluation without the arrays, which may be large."""
    return ArrayRecord() if isinstance(argument, ArrayRecord) else argument


def _evaluated(
    function: Any, given: list[Any], named: dict[str, Any], t: int, arrays: LocalState
) -> Any:
    """Repeat a call of a central evaluation with the round t, and other arrays."""
    record = ArrayRecord({name: Array(own) for name, own in arrays.items()})
    rounds = iter([t])  # only the first whole number is the round

    def filled(argument: Any) -> Any:
        if isinstance(argument, ArrayRecord):
            return record
        return next(rounds, argument) if type(argument) is int else argument

    return function(*map(filled, given), **{key: filled(own) for key, own in named.items()})


def _flowers_strategies() -> set[type]:
    found: set[type] = set()
    for base in (flwr.serverapp.strategy.Strategy, flwr.server.strategy.Strategy):
        found.update(kind for kind in _with_subclasses(base) if is_flowers(kind))
    return found


def _with_subclasses(kind: Any) -> Iterator[Any]:
    yield kind
    for subclass in kind.__subclasses__():
        yield from _with_subclasses(subclass)
