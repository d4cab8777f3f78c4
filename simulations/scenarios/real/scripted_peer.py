"""A real peer with the hooks of its scenario, which follows the script runner."""

from __future__ import annotations

import asyncio
import os
import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any

from peer.base.tasks import background
from peer.base.user_code import first_line, with_place
from peer.data.dataset.card import card_fields
from peer.errors import PanmeshError, UserError
from peer.learning.blend.access import Item
from peer.learning.build import prepare
from peer.learning.learner import UNTESTED, Learner, Scores, Vector, Wrapper
from peer.learning.training.prior import PRIOR
from peer.learning.training.tailoring import samples_of_round
from peer.plan import Plan
from peer.rounds.hooks import Hooks
from peer.runtime.node import Peer
from peer.runtime.start.flower_start import app_learner
from peer.settings import PeerSettings
from peer.storage.run_directory import write_json
from peer.storage.state import IDENTITY, MODEL_CARD
from peer.views.terminal import RoundLog
from simulations.scenarios.real.control_messages import Begin, Go, Network, Word
from simulations.scenarios.real.measurements import PeerGauge
from simulations.scenarios.real.user_space_links import Aspect, EmulatedLinks, linked_with
from simulations.scenarios.round_graphs import ScenarioGraphs
from simulations.scenarios.spec.devices import forged, poison_of
from simulations.scenarios.spec.links import Conditions
from simulations.scenarios.spec.scenario import MAX_BYTES, Scenario

_READ_BYTES = 1 << 16


class ControlLine:
    """The peer's connection to the script runner: the descriptors `streams`, of its input and its
    output. `go` is the last answer."""

    def __init__(
        self, links: EmulatedLinks, conditions: Conditions, streams: tuple[int, int]
    ) -> None:
        self._input, self._output = streams
        self.go: Go | None = None
        self._links = links
        self._conditions = conditions
        self._answer: Future[Go] = Future()

    async def listen(self) -> None:
        """Follow the script runner; when it is gone the process ends as after SIGTERM."""
        reader = asyncio.StreamReader(limit=2 * MAX_BYTES)  # a line may repeat the whole script
        # Not every system's event loop can watch a pipe.
        loop = asyncio.get_running_loop()
        threading.Thread(target=self._feed, args=(reader, loop), daemon=True).start()
        while text := await reader.readline():
            word = Word.model_validate_json(text)
            if word.network is not None:
                self._enter(word.network)
            if word.go is not None:
                self._answer.set_result(word.go)
        signal.raise_signal(signal.SIGTERM)

    def _feed(self, reader: asyncio.StreamReader, loop: asyncio.AbstractEventLoop) -> None:
        with suppress(RuntimeError):  # the loop has ended
            with suppress(OSError):
                while content := os.read(self._input, _READ_BYTES):
                    loop.call_soon_threadsafe(reader.feed_data, content)
            loop.call_soon_threadsafe(reader.feed_eof)

    def begin(self, begin: Begin) -> Go:
        """Tell the script runner which round begins; return its `Go`. Called off the event loop."""
        self._answer = Future()
        with suppress(OSError):  # a script runner that is gone is found out by the end of the input
            os.write(self._output, begin.model_dump_json().encode() + b"\n")
        self.go = self._answer.result()
        return self.go

    def _enter(self, network: Network) -> None:
        self._links.sides = network.sides
        for changed in network.edges:
            self._conditions.change(changed.edge, changed.stated)
        for worse in network.degraded:
            self._conditions.degrade(
                worse.peers, latency=worse.latency, bandwidth=worse.bandwidth, loss=worse.loss
            )


class ScriptedLearner(Wrapper):
    """A learner that begins each round at the script runner's `Go`, with its current data. It takes
    as long as the scenario's device, or longer if this machine is slower."""

    def __init__(
        self, scenario: Scenario, settings: PeerSettings, line: ControlLine, gauge: PeerGauge
    ) -> None:
        index = settings.index
        assert index is not None
        self._plan: Plan = scenario.plan
        self._index = index
        self._settings = settings
        self._device = scenario.devices[index]
        self._line = line
        self._gauge = gauge
        self._begin = Begin(t=0)
        self._role = (scenario.plan.cluster_of(index), self._device.attack)
        self.whole = self._make()

    def _make(self) -> Learner:
        if self._settings.flower is not None:
            return app_learner(self._settings, self._plan, self._index)
        cluster, attack = self._role
        learner, card = prepare(
            self._plan,
            self._index,
            sources=self._settings.sources,
            dealt=self._settings.dealt,
            poison=poison_of(attack, self._plan, self._index),
            cluster=cluster,
            part=self._device.data,
        )
        write_json(self._settings.state / MODEL_CARD, card_fields(card))
        return learner

    def fit(self, model: Vector, t: int) -> Vector:
        """Return w^{t-1/2} [e] when the device would have it."""
        if t > self._plan.rounds:  # a final step: the script has no such round
            return self.whole.fit(model, t)
        if t > self._begin.t:  # a training that diverged is done again
            self._begin = self._begin.model_copy(update={"t": t})
            go = self._line.begin(self._begin)
            if (go.cluster, go.attack) != self._role:
                self._role = (go.cluster, go.attack)
                state = self.local_state()
                state.pop(PRIOR, None)  # it is that of the new samples
                self.whole = self._make()
                self.restore(state)
        return self._at_device_speed(lambda: self.whole.fit(model, t), t)

    def fit_near(self, model: Vector, anchor: Vector, t: int) -> Vector:
        """Return the personal model [e] when the device would have it."""
        return self._at_device_speed(partial(super().fit_near, model, anchor, t), t)

    def _at_device_speed(self, train: Callable[[], Vector], t: int) -> Vector:
        began = time.monotonic()
        after = train()
        seconds, samples = time.monotonic() - began, samples_of_round(self._plan, self)
        self._begin = Begin(t=t, samples=samples, seconds=seconds)
        assert self._line.go is not None
        due = samples / self._device.speed * self._line.go.slowness
        time.sleep(max(0.0, due - seconds))
        return after

    def evaluate(self, model: Vector) -> Scores:
        """Return the scores of the `model` [e] that ends a round, if that round is evaluated."""
        t = self._begin.t
        if not t:  # a peer that had finished before this start
            return self.whole.evaluate(model)
        if not self._gauge.is_due(t):
            return UNTESTED
        scores = self.whole.evaluate(model)
        self._gauge.measure(t, self.whole, model, scores, cluster=self._role[0])
        return scores

    def at_learner(self, function: Callable[..., Item], *arguments: Any) -> Item:
        """Return `function(learner, *arguments)` of the learner that has the data of now."""
        return function(self.whole, *arguments)


async def act(
    scenario: Scenario,
    settings: PeerSettings,
    aspects: frozenset[Aspect],
    *,
    streams: tuple[int, int],
    evaluate_every: int,
) -> None:
    """Run the peer `settings.index` of a scenario to its last round.

    `streams` are the descriptors of the line to the script runner. Whatever the user's code raises
    becomes a UserError that names its line.
    """
    plan, index = scenario.plan, settings.index
    assert index is not None
    conditions = scenario.conditions()
    links = EmulatedLinks(index, conditions, aspects)
    line = ControlLine(links, conditions, streams)
    gauge = PeerGauge(scenario, index, settings.sources, settings.state, evaluate_every)

    def forge(t: int, before: Vector, after: Vector) -> Vector:
        attack = None if line.go is None else line.go.attack
        return forged(attack, plan, index, t, before=before, trained=after)

    neighbours = linked_with(scenario, index)
    absences = [range(away.first, away.back) for away in scenario.absences if away.peer == index]
    # At its first start it must ask for round 1, so that the script runner can send it away.
    is_back = (settings.state / IDENTITY).exists()
    peer = Peer(
        settings,
        make_learner=lambda *_: ScriptedLearner(scenario, settings, line, gauge),
        on_round=RoundLog().update,
        hooks=Hooks(
            reach=neighbours,
            quorum=1 + len(neighbours - scenario.absent),
            shaper=links,
            forge=forge,
            graphs=ScenarioGraphs(scenario),
            absences=absences if is_back else (),
        ),
    )
    try:
        async with background() as start:
            start(line.listen(), "listen-to-script-runner")
            await peer.run()
    except Exception as error:
        if (mistake := _mistake_of_user(error, index)) is None:
            raise
        raise mistake from error


def _mistake_of_user(error: BaseException, index: int) -> UserError | None:
    """Return the error with the line of the user's code that has caused it, if there is one.

    The caller is in another process, and so gets no traceback.
    """
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    if isinstance(error, UserError):
        return UserError(with_place(error), error.hint)
    if isinstance(error, PanmeshError):
        return None
    mistake = UserError(f"your code has failed at peer {index}: {first_line(error)}")
    mistake.__cause__ = error
    placed = with_place(mistake)
    return None if placed == mistake.message else UserError(placed)
