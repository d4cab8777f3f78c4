"""Opens a Flower app for a plan, and makes its peers' learners. Flower is imported only then."""

from __future__ import annotations

import re
import sys
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from peer.base.flower_app import Config, FlowerApp, FlowerScript, config_of, config_pairs
from peer.base.logs import warn_once
from peer.base.rng import Purpose, integer_seed
from peer.base.sources import Sources
from peer.errors import UserError
from peer.learning.flower.differences import defence_in_bags, lost_under
from peer.learning.flower.importing import Component, import_app
from peer.learning.flower.optimised import ServerOptimised
from peer.learning.flower.running import import_flower, repeatable, seeded
from peer.learning.flower.shelter import sheltered
from peer.learning.learner import Learner, LocalState
from peer.learning.personal import with_personal
from peer.learning.task_check import check_app_plan
from peer.plan import Plan

if TYPE_CHECKING:
    from peer.learning.flower.client import Node
    from peer.learning.flower.instructions import Instructions
    from peer.learning.flower.rehearsal.made_up import Pattern
    from peer.learning.flower.rehearsal.setting import Setting
    from peer.learning.flower.rehearsal.transcript import Central, Transcript

MOST_REHEARSED = 1000
"""[choice] Rounds of a ServerApp that are rehearsed where the plan states no end."""
_FEWEST_NODES = 5
"""In a fleet of unknown size, so many nodes are made up. They tell a median from a mean."""
_ADDS_NOISE = re.compile(rb"\b(LocalDpMod|opacus|tensorflow_privacy)\b")


class OpenApp:
    """An app that is imported for one run of a plan, and whose ServerApp has been rehearsed.

    The peers of a process share it. Only a simulation, or a plan with n at a peer without a node
    config, sets `partition-id` and `num-partitions`. `first` is the index of a peer that is here,
    and `replicas` their number on a device. Making it raises UserError.
    """

    def __init__(
        self,
        app: FlowerApp,
        plan: Plan,
        *,
        is_simulated: bool = True,
        first: int = 0,
        replicas: int = 1,
    ) -> None:
        check_app_plan(plan)
        self.app = app
        self.plan = plan
        self._is_simulated = is_simulated
        self._run_config = app.whole_run_config()
        self.sets_partition = bool(plan.n) and (is_simulated or not app.node_config)
        self._seed = integer_seed(plan.seed, Purpose.INITIAL_WEIGHTS)
        # A client may draw numbers for its data before it makes its model, so all ask the same one.
        self._asked = 0 if is_simulated else first
        self._to_import = app
        if isinstance(app, FlowerScript) and not is_simulated and replicas == 1:
            self._to_import = self._script_of_peer(app, first)
        import_flower()
        from peer.learning.flower.rehearsal.setting import Setting
        from peer.learning.flower.server import server_side

        has_end = "rounds" in plan.model_fields_set and plan.until is None
        setting = Setting(
            self._run_config,
            nodes=plan.n or max(plan.quorum, first + 1, _FEWEST_NODES),
            horizon=plan.last if has_end else max(MOST_REHEARSED, plan.rounds),
            last=plan.last,
            ask=lambda message: self._node(self._asked).answer(message, b"")[0],
        )
        self.server = server_side(self._rehearse, setting, self._pattern)

    def _script_of_peer(self, script: FlowerScript, index: int) -> FlowerScript:
        """Return the script with a peer's node config, which its argparse reads on import."""
        config = self._node_config(index)
        if self.sets_partition:  # what the user has given counts more
            given = {key.replace("_", "-") for key in self._run_config}
            config = {key: value for key, value in config.items() if key not in given}
        return replace(script, node_config=config_pairs(config, "node_config"))

    def _imported(self) -> Component:
        """Import the app anew, keep its ClientApp, and return its ServerApp."""
        from flwr.clientapp import ClientApp
        from flwr.serverapp import ServerApp

        server, self._client = import_app(self._to_import, self._seed)
        for found, kind in ((server, ServerApp), (self._client, ClientApp)):
            if not isinstance(found.app, kind):
                path = self.app.component(kind.__name__.lower())
                raise UserError(f"{path} is no {kind.__name__}", "mend the app's pyproject.toml")
        return server

    def _rehearse(self, setting: Setting) -> Transcript:
        from peer.learning.flower.rehearsal.run import rehearse

        server = self._imported()  # a strategy that is made on import remembers its last run
        servers = iter([server])  # `repeatable` may run it twice

        def rehearse_anew() -> Transcript:
            return rehearse((next(servers, None) or self._imported()).app, setting)

        return repeatable(self._seed, server.generators, rehearse_anew)

    def _pattern(
        self, instructions: Instructions, arrays: LocalState, central: Central | None
    ) -> Pattern | None:
        """Return one peer's real replies in round 1, of which nothing is kept; None if it fails."""
        from peer.learning.flower.central import central_metrics
        from peer.learning.flower.instructions import EVALUATE, TRAIN
        from peer.learning.flower.rehearsal.made_up import Pattern

        node = self._node(self._asked)
        contents: dict[str, Any] = {}
        state = b""
        with seeded(self._seed, self._client.generators), sheltered():
            for kind in (TRAIN, EVALUATE):
                message = instructions.of(kind, node.index, 1).message(arrays, node.index, 1)
                try:
                    contents[kind], state = node.answer(message, state)
                except UserError:  # the round itself will say why
                    break
        if TRAIN not in contents:
            return None
        index = node.node_config.get("partition-id", node.index)
        told = {}
        if central is not None and self._is_simulated:
            told = central_metrics(central, arrays, is_last=False, seed=self.plan.seed)
        return Pattern(str(index), contents[TRAIN], contents.get(EVALUATE), told)

    def _node(self, index: int) -> Node:
        from peer.learning.flower.client import Node

        return Node(self._client.app, index, self._run_config, self._node_config(index))

    def _node_config(self, index: int) -> Config:
        config = config_of([own.replace("{index}", str(index)) for own in self.app.node_config])
        if self.sets_partition:
            config = {"partition-id": index, "num-partitions": self.plan.n} | config
        return config

    def learner(self, index: int, *, threads: int | None = 1, is_device: bool = False) -> Learner:
        """Return the learner of a peer. `threads` are torch's, if the app has imported that.

        All members know the plan's seed, and could take away noise that is drawn from it. So a
        peer that `is_device` never trains by it, and neither does an app that seems to add noise.
        Raises UserError if the plan lacks a protection that the app has.
        """
        from peer.learning.flower.by_gradients import with_gradients
        from peer.learning.flower.scored import with_model_alone

        make = partial(self._plain_learner, index, threads=threads, is_device=is_device)
        return with_model_alone(
            with_gradients(make(), self.plan),
            make,
            self.plan,
            is_simulated=self._is_simulated,
            adds_noise=_ADDS_NOISE.search(self.app.code) is not None,
        )

    def _plain_learner(self, index: int, *, threads: int | None, is_device: bool) -> Learner:
        from peer.learning.flower.counting import CountingLearner

        if threads and "torch" in sys.modules:
            sys.modules["torch"].set_num_threads(threads)
        if (noise := _ADDS_NOISE.search(self.app.code)) and not is_device:
            warn_once(
                f"the app's code names {noise[1].decode()}, and noise must be secret, so its "
                "training does not follow the seed"
            )
        defence = defence_in_bags(self.plan, self.server, is_simulated=self._is_simulated)
        own = CountingLearner(
            self._node(index),
            self.server,
            self.plan,
            has_secret_draws=is_device or noise is not None,
            own_generators={} if noise else self._client.generators,
            is_simulated=self._is_simulated,
            lost=lost_under(self.plan, self.server, defence),
            defence=defence,
        )
        learner = with_personal(own, self.plan)
        if self.server.optimisers:
            return ServerOptimised(learner, self.server.optimiser_in, self.plan)
        return learner

    def introduction(self, method: str, rounds: int | None) -> str:
        """Return what a start says: what `method` replaces, and whose number of `rounds` counts."""
        from peer.learning.flower.scripts import states_rounds

        server = self.server
        text = f"Flower app {self.app.name}: {method} takes the place of its {server.strategy}"
        own = server.rounds
        if isinstance(self.app, FlowerScript) and not states_rounds():
            own = None
        if own not in (None, rounds):
            length = f"for {rounds} rounds" if rounds else "for rounds without end"
            text += f", {length} instead of its {own}"
        if own is not None and not (rounds and rounds <= own):
            text += f"; the config of round {own} then stays"
        if kept := [*server.optimisers, *{server.rule.name} - {"mean"}]:
            text += f". The peers keep its {' and '.join(kept)}"
        return f"{text}."


def app_learners(sources: Sources, plan: Plan) -> list[Learner]:
    """Return the learners of all peers in a simulation of `sources.flower`. Raises UserError."""
    assert sources.flower is not None
    opened = OpenApp(sources.flower, plan)
    return [opened.learner(index) for index in range(plan.n)]
