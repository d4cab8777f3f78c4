"""Opens a Flower app for a plan, and makes its peers' learners. Flower is imported only then."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from peer.base import names
from peer.base.flower_app import (
    Config,
    FlowerApp,
    FlowerScript,
    GivenConfig,
    config_of,
    config_pairs,
    dotted,
)
from peer.base.progress import tell
from peer.base.rng import Purpose, integer_seed
from peer.base.sources import Sources
from peer.learning.flower.differences import check_aggregation, defence_in_bags, lost_under
from peer.learning.flower.optimised import ServerOptimised, steps_after_mean
from peer.learning.flower.running import import_flower
from peer.learning.learner import Learner
from peer.learning.personal import with_personal
from peer.learning.selection.stage import SelectionStage
from peer.learning.task_check import check_app_plan
from peer.plan import Plan

if TYPE_CHECKING:
    from peer.base.dry.process import DryProcess
    from peer.learning.flower.client import Node
    from peer.learning.flower.dry_app import DryApp, Shown
    from peer.learning.flower.rehearsal.transcript import Setting

MOST_REHEARSED = 1000
"""[choice] Rounds of a ServerApp's dry run where the plan states no end."""
_FEWEST_NODES = 5
"""In a fleet of unknown size, a ServerApp is shown so many nodes."""
_UNUSED = "unused"


def simulated_app(
    flower: object, run_config: GivenConfig, node_config: GivenConfig
) -> FlowerApp | None:
    """Return what `FlowerApp.of` does, for many peers. A script then knows its `supernodes`.

    Raises UserError, also for a script that has only one client.
    """
    app = FlowerApp.of(flower, run_config, node_config)
    if not isinstance(app, FlowerScript):
        return app
    import_flower()
    from peer.learning.flower.dry_app import DryApp, dry_process

    seed = Plan.model_fields["seed"].default
    process = app.dry_runs[_UNUSED, app, seed] = dry_process(app, seed)
    facts = process.call(DryApp.script_facts)
    assert facts is not None
    facts.check_for_many_peers(app.name)
    return app.changed(size=facts.size)


def nodes_of(app: FlowerApp, indices: Iterable[int], partitions: int | None) -> list[Node]:
    """Return the nodes of some peers. Each is told its partition if there are `partitions`."""
    from peer.learning.flower.client import Node

    run_config = app.whole_run_config()
    return [Node(index, run_config, _node_config(app, index, partitions)) for index in indices]


def _node_config(app: FlowerApp, index: int, partitions: int | None) -> Config:
    config = config_of([pair.replace("{index}", str(index)) for pair in app.node_config])
    return {"partition-id": index, "num-partitions": partitions} | config if partitions else config


def _dry_run(
    app: FlowerApp, seed: int, setting: Setting, meanwhile: Callable[[], object]
) -> tuple[DryProcess[DryApp], Shown]:
    """Run an app's ServerApp, unless this command has done so already. Raises UserError."""
    from peer.learning.flower.dry_app import DryApp, dry_process
    from peer.learning.flower.rehearsal.transcript import NeedsRealRepliesError

    key = app, seed, repr(replace(setting, horizon=0))
    if key in app.dry_runs:
        process, shown = app.dry_runs[key]
        if not shown.server.is_cut_short or shown.server.rounds_seen >= setting.horizon:
            return process, shown
    process = app.dry_runs.get((_UNUSED, app, seed)) or dry_process(app, seed)
    app.dry_runs.clear()
    # Guessing wrong here costs only time: real replies that were not needed, or a second run.
    has_stages = app.code.count(b".start(") > 1
    try:
        first = replace(setting, expects_own_code=has_stages)
        shown = process.call(DryApp.show, first, on_news=tell, meanwhile=meanwhile)
    except NeedsRealRepliesError:
        process.stop()
        shown = process.call(DryApp.show, replace(setting, expects_own_code=True), on_news=tell)
    app.dry_runs[key] = process, shown
    return process, shown


class OpenApp:
    """An app that is opened for one run of a plan, after a dry run of its ServerApp.

    The peers of a process share it. Only a simulation, or a plan with n at a peer without a node
    config, sets `partition-id` and `num-partitions`. `first` is the index of a peer that is here,
    and `replicas` their number on a device. If it `is_dry`, nothing of the app runs in this process
    or touches a file. `shown` is what another process's dry run has shown for this plan.
    `meanwhile` is called while this one's goes on. Making it raises UserError.
    """

    def __init__(
        self,
        app: FlowerApp,
        plan: Plan,
        *,
        is_simulated: bool = True,
        is_dry: bool = False,
        first: int = 0,
        replicas: int = 1,
        shown: Shown | None = None,
        meanwhile: Callable[[], object] = lambda: None,
    ) -> None:
        check_app_plan(plan)
        self.app = app
        self.plan = plan
        self._is_simulated = is_simulated
        self.sets_partition = bool(plan.n) and (is_simulated or not app.node_config)
        self._partitions = plan.n if self.sets_partition else None
        if isinstance(app, FlowerScript) and not is_simulated and replicas == 1:
            app = self._script_of_peer(app, first)
        import_flower()
        from peer.learning.flower.callers import Callers
        from peer.learning.flower.dry_app import dry_process
        from peer.learning.flower.importing import import_client
        from peer.learning.flower.rehearsal.transcript import Setting

        has_end = "rounds" in plan.model_fields_set and plan.until is None
        has_all_nodes = is_simulated and bool(plan.n)
        setting = Setting(
            here=nodes_of(self.app, range(plan.n) if has_all_nodes else [first], self._partitions),
            nodes=plan.n or max(plan.quorum, first + 1, _FEWEST_NODES),
            knows_nodes=bool(plan.n),
            horizon=plan.last if has_end else max(MOST_REHEARSED, plan.rounds),
            is_simulated=has_all_nodes,
        )
        if shown is None:
            self._process, shown = _dry_run(app, plan.seed, setting, meanwhile)
        else:
            self._process = dry_process(app, plan.seed)
            # Each central evaluation needs a new Python, and would give the same numbers.
            if first and steps_after_mean(plan) and not shown.server.has_central_headline:
                shown = shown._replace(server=replace(shown.server, has_central=False))
        self.shown, self.server = shown, shown.server
        check_aggregation(
            self.server, self.app, dotted(plan.model_dump()), is_simulated=has_all_nodes
        )
        self._defence = defence_in_bags(plan, self.server)
        self._lost = lost_under(plan, self.server, self._defence, self.app)
        seed = integer_seed(plan.seed, Purpose.INITIAL_WEIGHTS)
        client = None if is_dry else import_client(app, seed)
        self._callers = Callers(self._process, client, setting, shown.folder)

    def _script_of_peer(self, script: FlowerScript, index: int) -> FlowerScript:
        """Return the script with a peer's node config, which its argparse reads on import."""
        config = _node_config(script, index, self._partitions)
        if self.sets_partition:  # what the user has given counts more
            given = {key.replace("_", "-") for key in script.whole_run_config()}
            config = {key: value for key, value in config.items() if key not in given}
        return script.changed(node_config=config_pairs(config, "node_config"))

    def learner(self, index: int, *, threads: int | None = 1, is_device: bool = False) -> Learner:
        """Return the learner of a peer. `threads` are torch's, if the app has imported that.

        All members know the plan's seed, and could take away noise that is drawn from it. So a
        peer that `is_device` never trains by it. Raises UserError.
        """
        from peer.learning.flower.by_gradients import with_gradients
        from peer.learning.flower.scored import with_model_alone

        make = partial(self._plain_learner, index, threads=threads, is_device=is_device)
        learner = with_gradients(make(is_real=True), self.plan)
        learner = with_model_alone(learner, partial(make, is_real=False), self.plan)
        needs_dry_calls = self.plan.judges_by_loss or isinstance(learner, SelectionStage)
        if is_device and not needs_dry_calls:
            self._process.stop()  # it holds a second copy of the libraries
        return learner

    def _plain_learner(
        self, index: int, *, threads: int | None, is_device: bool, is_real: bool
    ) -> Learner:
        from peer.learning.flower.learner import FlowerLearner

        if threads and "torch" in sys.modules:
            sys.modules["torch"].set_num_threads(threads)
        (node,) = nodes_of(self.app, [index], self._partitions)
        own = FlowerLearner(
            node,
            self._callers,
            self.server,
            self.plan,
            is_real=is_real,
            has_secret_draws=is_device,
            own_generators=self.shown.generators,
            is_simulated=self._is_simulated,
            lost=self._lost,
            defence=self._defence,
        )
        learner = with_personal(own, self.plan)
        if self.server.optimisers:
            return ServerOptimised(learner, self.server.optimiser_in, self.plan)
        return learner

    def introduction(self, method: str, rounds: int | None) -> str:
        """Return what a start says: what `method` replaces, and whose number of `rounds` counts."""
        server, script = self.server, self.shown.script
        text = f"Flower app {self.app.name}: {method} takes the place of its {server.strategy}"
        own = server.rounds
        if script is not None and not script.states_rounds:
            own = None
        if own not in (None, rounds):
            length = f"for {rounds} rounds" if rounds else "for rounds without end"
            text += f", {length} instead of its {own}"
        if own is not None and not (rounds and rounds <= own):
            text += f"; the config of round {own} then stays"
            config = self.app.whole_run_config()
            for key in (key for key in config if "round" in key and config[key] == own):
                text += f", and so does {key} = {own}, on which a client's schedule may rest"
        kept = [*server.optimisers]
        if server.rule.name != "mean" and "aggregation" not in server.lost:
            kept.append(server.rule.name)
        if kept:
            text += f". The peers keep its {' and '.join(kept)}"
        has_flowers_models = method == "fedavg" and not server.lost
        changing = server.instructions.changing_keys() if server.has_real_replies else []
        if changing and not has_flowers_models:
            text += (
                f". In each round, the configs have the {names.shown(changing)} that they have "
                "under the app's own strategy, whatever the peers' results are"
            )
        return f"{text}."


def app_learners(sources: Sources, plan: Plan) -> list[Learner]:
    """Return the learners of all peers in a simulation of `sources.flower`. Raises UserError."""
    assert sources.flower is not None
    opened = OpenApp(sources.flower, plan)
    return [opened.learner(index) for index in range(plan.n)]
