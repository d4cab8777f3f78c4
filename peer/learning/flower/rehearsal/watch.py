"""Watches a ServerApp's strategies in a rehearsal, and stands in for what must not run."""

from __future__ import annotations

import inspect
import random
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, suppress
from functools import partial, wraps
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import flwr.server.strategy
import flwr.serverapp.strategy
import numpy as np
from flwr.app import Array, ArrayRecord
from flwr.common import ndarrays_to_parameters
from flwr.server import Server, SimpleClientManager
from flwr.server.workflow import DefaultWorkflow, SecAggPlusWorkflow

from peer.base.progress import tell
from peer.errors import UserError
from peer.learning.flower import private_names
from peer.learning.flower.arrays import NEEDS_WEIGHTS
from peer.learning.flower.instructions import TRAIN, record_of
from peer.learning.flower.rehearsal.grid import EnoughSeen, StandInGrid
from peer.learning.flower.rehearsal.made_up import AnyMetrics, MadeUpReplies
from peer.learning.flower.rehearsal.setting import NeedsServerError, Setting
from peer.learning.flower.rehearsal.transcript import Central, Transcript
from peer.learning.flower.replies import arrays_in
from peer.learning.flower.running import app_errors, seeded_rng
from peer.learning.flower.server_rules import optimiser_of, robust_rule_of
from peer.learning.flower.shelter import Shelter
from peer.learning.learner import LocalState

_AGGREGATIONS = ("aggregate_train", "aggregate_fit")
_CONFIGURATIONS = ("configure_train", "configure_fit")
_FRACTIONS = ("fraction_train", "fraction_fit", "fraction_evaluate")
_MOST_SLEEPS = 10_000
"""[choice] A ServerApp that sleeps so often without a message has nothing more to say."""
_NOTICE_SECONDS = 20.0
"""A rehearsal that takes long says so at this interval."""


class Watch:
    """Sees which strategies a ServerApp uses, and what they do. Its patches go onto the `stack`."""

    def __init__(self, setting: Setting, shelter: Shelter, stack: ExitStack) -> None:
        self.transcript = Transcript(setting.nodes)
        self.refusal: NeedsServerError | None = None
        self.grid = StandInGrid(
            self.transcript,
            MadeUpReplies(setting.manner, setting.pattern),
            horizon=setting.horizon,
            ask=setting.ask,
            on_round=self._on_round,
        )
        self._setting = setting
        self._shelter = shelter
        self._stack = stack
        self._strategies: list[Any] = []
        self._with_start: set[type] = set()
        self._starts = 0
        self._is_in_start = False
        self._sleeps = 0, 0  # how many, and after how many messages
        self._told_at = time.monotonic()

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
        self._shelter.divert(time, "sleep", self._sleep, always=True)
        self._shelter.divert(np.random, "default_rng", seeded_rng, always=True)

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

    def _on_round(self, t: int) -> None:
        self._shelter.end_preparation()
        if t == 1 and self._setting.draws_otherwise:
            random.random()
            np.random.random()
            if "torch" in sys.modules:
                sys.modules["torch"].rand(1)
        if time.monotonic() > self._told_at + _NOTICE_SECONDS:
            self._told_at = time.monotonic()
            with patch.object(self._shelter, "is_on", False):
                tell(f"rehearsing the app's ServerApp: round {t}")

    def _sleep(self, _real: Any, _seconds: float) -> None:
        count, pushed = self._sleeps
        self._sleeps = (count + 1 if pushed == self.grid.pushed else 0), self.grid.pushed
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
            for key, value in [*vars(strategy).items()]:
                is_minimum = key.startswith("min_") and key.endswith(("nodes", "clients"))
                if is_minimum and isinstance(value, int):
                    transcript.nodes = max(transcript.nodes, value)
                if key in _FRACTIONS and value and self._setting.samples_all:
                    self._stack.enter_context(patch.object(strategy, key, 1.0))
            names = [name for name in _AGGREGATIONS if hasattr(strategy, name)]
            is_own = any(not _is_flowers(getattr(strategy, name)) for name in names)
            if transcript.strategy is None:
                transcript.strategy = type(strategy).__name__
                transcript.has_own_aggregation = False
            transcript.has_own_aggregation |= is_own
            transcript.weight_key = getattr(strategy, "weighted_by_key", transcript.weight_key)
            for name in (*names, "aggregate_evaluate"):
                if hasattr(strategy, name):
                    self._wrap(strategy, name, self._despite_errors)
            strategy = getattr(strategy, "strategy", None)

    def _refuse_what_needs_a_server(self, strategy: Any) -> None:
        names = " ".join(kind.__name__ for kind in type(strategy).__mro__)
        if "DifferentialPrivacy" in names or "DPFedAvg" in names:
            self._refuse(
                f"the privacy of {type(strategy).__name__} needs a server that all trust",
                "take it out; noise that the ClientApp adds, as by LocalDpMod, stays",
            )
        if "FedXgb" in names:
            self._refuse("the app learns trees, which cannot be averaged", NEEDS_WEIGHTS)

    def _despite_errors(self, real: Any, *given: Any, **named: Any) -> Any:
        """Let an aggregation fail as if it had no replies, so that the later configs still show."""
        if self.grid.is_closed:
            raise EnoughSeen
        self.grid.is_round_over = True
        try:
            with app_errors("the app's ServerApp has failed"), suppress(EnoughSeen):
                return real(*given, **named)
        except NeedsServerError:
            raise
        except UserError as error:
            self.transcript.failure = self.transcript.failure or error.message
            self.transcript.hides_aggregate |= real.__name__ in _AGGREGATIONS
            if real.__name__ == "evaluate":
                return None
            is_legacy = hasattr(getattr(real, "__self__", None), "aggregate_fit")
            if is_legacy:
                return None, {}
            return None if real.__name__ == "aggregate_evaluate" else (None, None)
        raise EnoughSeen

    def _configure(self, real: Any, strategy: Any, *given: Any, **named: Any) -> Any:
        self._take(strategy)
        return real(strategy, *given, **named)

    def _aggregate(self, kind: str, real: Any, strategy: Any, *given: Any, **named: Any) -> Any:
        """Note the optimiser or the robust rule that Flower's class `kind` is about to apply."""
        self._take(strategy)
        if rounds := self.transcript.rounds:
            t = given[0] if given else named["server_round"]
            number = next(at for at, own in enumerate(self._strategies) if own is strategy)
            rounds[-1].optimiser = optimiser_of(kind, strategy, number, t) or rounds[-1].optimiser
            replies = len(rounds[-1].instructions[TRAIN])
            if (rule := robust_rule_of(kind, strategy, replies)) is not None:
                self.transcript.note_robust(rule)
        return real(strategy, *given, **named)

    def _declare(self, rounds: Any) -> int:
        """Note the rounds that a loop announces, and return them; 0 if they are no number."""
        self._starts += 1
        is_known = isinstance(rounds, int)
        self.transcript.declared = rounds if is_known and self._starts == 1 else None
        return rounds if is_known else 0

    def _central(self, central: Central | None, record: ArrayRecord) -> AnyMetrics | None:
        """Stand in for a central evaluation, which may be none."""
        if self.grid.is_closed:
            raise EnoughSeen
        rounds = self.transcript.rounds
        self.grid.show(record)
        if central is None:
            return None
        if rounds and central.t:
            rounds[-1].central = central
        return AnyMetrics(self.grid.replies, len(rounds))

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

        def stand_in(*given: Any, **named: Any) -> AnyMetrics | None:
            values = [*given, *named.values()]
            record = next((own for own in values if isinstance(own, ArrayRecord)), None)
            if record is None:
                return AnyMetrics(self.grid.replies, len(self.transcript.rounds))
            t = next((own for own in values if type(own) is int), len(self.transcript.rounds))
            if function is None:
                return self._central(None, record)
            # An own `start` may hand over more than the round and the arrays.
            call = [*map(_kept, given)], {key: _kept(own) for key, own in named.items()}
            return self._central(
                Central(partial(_evaluated, function, *call), t, last or t), record
            )

        if self._setting.has_plain_server and "evaluate_fn" in arguments:
            arguments["evaluate_fn"] = None
        elif function is not None or _is_flowers(real):
            arguments["evaluate_fn"] = stand_in
        with patch.object(self, "_is_in_start", True):
            return real(*call.args, **call.kwargs)

    # The older API.

    def _make_server(self, real: Any, *given: Any, **named: Any) -> Any:
        server, config = real(*given, **named)
        if self._setting.has_plain_server:
            server = Server(client_manager=SimpleClientManager(), strategy=server.strategy)
        self._take_legacy(server.strategy, config.num_rounds)
        self.transcript.has_own_aggregation |= type(server) is not Server
        return server, config

    def _run_workflow(self, real: Any, workflow: Any, grid: Any, context: Any) -> None:
        if isinstance(workflow.fit_workflow, SecAggPlusWorkflow):
            self._refuse_secure_aggregation()
        self._take_legacy(context.strategy, context.config.num_rounds)
        real(workflow, grid, context)

    def _take_legacy(self, strategy: Any, rounds: int) -> None:
        self._take(strategy)
        last = self._declare(rounds)
        function = strategy.evaluate
        is_flowers_and_empty = _is_flowers(function) and not getattr(strategy, "evaluate_fn", True)

        def evaluate(t: int, arrays: LocalState) -> Mapping[str, Any] | None:
            found = function(t, ndarrays_to_parameters([*arrays.values()]))
            return found and {**found[1], "loss": found[0]}

        def made_up(*_: Any, **__: Any) -> tuple[float, AnyMetrics]:
            metrics = AnyMetrics(self.grid.replies, len(self.transcript.rounds))
            return metrics["loss"], metrics

        def stand_in(real: Any, server_round: int, parameters: Any) -> Any:
            central = None if is_flowers_and_empty else Central(evaluate, server_round, last)
            if self._central(central, record_of(parameters)) is None:
                return None
            if _is_flowers(real) or not getattr(strategy, "evaluate_fn", None):
                return made_up()
            # Its own `evaluate` may change a rate by the result, or end the run.
            with patch.object(strategy, "evaluate_fn", made_up):
                return self._despite_errors(real, server_round, parameters)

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
    """Return an argument of a central evaluation without the made-up arrays, which may be large."""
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


def _is_flowers(function: Any) -> bool:
    return str(getattr(function, "__module__", "")).startswith("flwr.")


def _flowers_strategies() -> set[type]:
    found: set[type] = set()
    for base in (flwr.serverapp.strategy.Strategy, flwr.server.strategy.Strategy):
        found.update(kind for kind in _with_subclasses(base) if _is_flowers(kind))
    return found


def _with_subclasses(kind: Any) -> Iterator[Any]:
    yield kind
    for subclass in kind.__subclasses__():
        yield from _with_subclasses(subclass)
