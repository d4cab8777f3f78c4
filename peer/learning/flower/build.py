"""Opens a Flower app for a plan, and makes its peers' learners. Flower is imported only then."""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from peer.base.flower_app import FlowerApp, config_of
from peer.base.logs import warn_once
from peer.base.rng import Purpose, integer_seed
from peer.base.sources import Sources
from peer.errors import UserError
from peer.learning.flower.importing import import_app
from peer.learning.flower.running import import_flower, repeatable
from peer.learning.learner import Learner
from peer.learning.personal import with_personal
from peer.learning.task_check import check_app_plan
from peer.plan import Plan
from peer.wording import flag

if TYPE_CHECKING:
    from peer.learning.flower.client import Node
    from peer.learning.flower.server import ServerSide

_MOST_TURNS = 120
_ADDS_NOISE = re.compile(rb"\b(LocalDpMod|opacus|tensorflow_privacy)\b")


class OpenApp:
    """An app that is imported for one run of a plan, and whose ServerApp has shown its side.

    The peers of a process share it. Only a simulation, or a plan with n at a peer without a node
    config, sets `partition-id` and `num-partitions`. `first` is the index of a peer that is here.
    Making it raises UserError.
    """

    def __init__(
        self, app: FlowerApp, plan: Plan, *, is_simulated: bool = True, first: int = 0
    ) -> None:
        check_app_plan(plan)
        self.app = app
        self.plan = plan
        self._is_simulated = is_simulated
        self._run_config = app.whole_run_config()
        self.sets_partition = bool(plan.n) and (is_simulated or not app.node_config)
        import_flower()
        from flwr.clientapp import ClientApp
        from flwr.serverapp import ServerApp

        from peer.learning.flower.server import server_side

        seed = integer_seed(plan.seed, Purpose.INITIAL_WEIGHTS)
        server, self._client = import_app(app, seed)
        for found, kind in ((server, ServerApp), (self._client, ClientApp)):
            if not isinstance(found.app, kind):
                path = app.component(kind.__name__.lower())
                raise UserError(f"{path} is no {kind.__name__}", "mend the app's pyproject.toml")
        # A client may draw numbers for its data before it makes its model, so all ask the same one.
        asked = self._node(0 if is_simulated else first)
        listen = partial(
            server_side,
            server.app,
            self._run_config,
            nodes=plan.n or max(plan.quorum, first + 1),
            seed=plan.seed,
            ask_client=asked.own_weights,
        )
        self.server = _in_turn(partial(repeatable, seed, server.generators, listen))

    def _node(self, index: int) -> Node:
        from peer.learning.flower.client import Node

        config = config_of([own.replace("{index}", str(index)) for own in self.app.node_config])
        if self.sets_partition:
            config = {"partition-id": index, "num-partitions": self.plan.n} | config
        return Node(self._client.app, index, self._run_config, config)

    def learner(self, index: int, *, threads: int | None = 1, is_device: bool = False) -> Learner:
        """Return the learner of a peer. `threads` are torch's, if the app has imported that.

        All members know the plan's seed, and could take away noise that is drawn from it. So a
        peer that `is_device` never trains by it, and neither does an app that seems to add noise.
        """
        from peer.learning.flower.by_gradients import with_gradients
        from peer.learning.flower.comparing import with_model_alone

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
        is_secret = is_device or noise is not None
        own = CountingLearner(
            self._node(index),
            self.server,
            self.plan,
            has_secret_draws=is_secret,
            own_generators={} if noise else self._client.generators,
        )
        return with_personal(own, self.plan)

    def warn_of_schedule(self, rounds: int) -> None:
        """Warn if a plan's last round is later than a schedule of the app may expect."""
        for key, value in self._run_config.items():
            is_passed = "round" in key and value == self.server.rounds and rounds > int(value)
            # The ServerApp reads the key once, for its own loop.
            readings = re.findall(rf"['\"]{re.escape(key)}['\"]".encode(), self.app.code)
            if is_passed and len(readings) > 1:
                warn_once(
                    f"the plan runs longer than the app's {key} = {value}; if a rate's schedule "
                    "reads that, raise it by " + flag("run_config")
                )

    def introduction(self, method: str, rounds: int | None) -> str:
        """Return what a start says: what `method` replaces, and whose number of `rounds` counts."""
        text = f"Flower app {self.app.name}: {method} takes the place of its {self.server.strategy}"
        if self.server.rounds not in (None, rounds):
            length = f"for {rounds} rounds" if rounds else "for rounds without end"
            text += f", {length} instead of its {self.server.rounds}"
        return f"{text}. Its ClientApp trains and evaluates; no central evaluation runs."


def _in_turn(listen: Callable[[], ServerSide]) -> ServerSide:
    """Many a ServerApp makes a folder that is named by the second, and fails if another peer has
    just made it. So it is tried again for as long as that name keeps changing."""
    taken: set[str] = set()
    while True:
        try:
            return listen()
        except UserError as error:
            is_hopeless = error.message in taken or len(taken) >= _MOST_TURNS
            if is_hopeless or not isinstance(error.__cause__, FileExistsError):
                raise
            taken.add(error.message)
            time.sleep(1)


def app_learners(sources: Sources, plan: Plan) -> list[Learner]:
    """Return the learners of all peers in a simulation of `sources.flower`. Raises UserError."""
    assert sources.flower is not None
    opened = OpenApp(sources.flower, plan)
    return [opened.learner(index) for index in range(plan.n)]
