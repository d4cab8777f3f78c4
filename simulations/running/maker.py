"""Chooses and starts what computes a population: the engine, shards of it, or single learners."""

from __future__ import annotations

import copy
import hashlib
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Self

from peer.base.logs import warn_once
from peer.base.sources import LOGGED, Sources
from peer.data.dataset.dataset import Dataset
from peer.data.pretrained.base import uses_base
from peer.errors import StreamedDataError, UserError
from peer.learning.kinds.kind import kind_of
from peer.learning.task_check import measure_keys
from peer.matching.registry import is_algorithm
from peer.plan import CentralPlan, CflPlan, DefencePlan, FinalPlan, MatchingPlan, Plan
from peer.plan.recipes import leaves_rate_open
from peer.plan.tables.protection import UNDEFENDED
from peer.runtime.start.idle_keys import warn_of_idle_keys
from peer.runtime.start.plan_check import warn_of_choice
from peer.wording import flag
from simulations.populations.attacks import Threat
from simulations.populations.central import CentralPopulation, EngineClients, LearnerClients
from simulations.populations.lockstep import Population
from simulations.running.plans import check_sources, shipped_plans, simulated

if TYPE_CHECKING:
    from simulations.engine.pool import Engine
    from simulations.engine.sharded import ShardedEngine

MOST_SHARED = 1 << 28
"""[choice] Values of images or Datasets that the engine holds at most: 1 GB as float32."""


@dataclass(frozen=True)
class ComputeOptions:
    """What populations are computed with, beside their plans.

    `reference`: one learner after another in this process. Else the engine; both on `device`.
    `exact`: it trains one peer at a time as a device does: results equal those of live peers in
    lockstep bit by bit. `sources`: the user's data and code, in place of the plan's. `threat`:
    which peers attack, and how (not with `local`, which exchanges nothing). `precision`: of the
    engine's products, float32 or bfloat16.
    """

    reference: bool = False
    exact: bool = False
    device: str = "cpu"
    sources: Sources = field(default_factory=Sources)
    threat: Threat | None = None
    precision: str = "float32"

    def sources_for_run(self) -> Sources:
        """Return the sources for the learners of one run. A function that a text names is called
        anew, so that no loader has the state in which an earlier run has left it."""
        return self.sources if self.sources.has_objects else copy.copy(self.sources)

    def with_measure(self, plan: Plan) -> Self:
        """Return the options with the step and the `evaluate` that the user's code implies under a
        plan. A command asks once, before it runs anything. Raises UserError."""
        from peer.learning.kinds.decision import with_measure

        sources = with_measure(self.sources, metric=plan.task.metric, device=self.device)
        return replace(self, sources=sources)

    def measure_changes(self, plan: Plan) -> dict[str, Any]:
        """Return the dotted keys by which a number that a `validation_step` logs decides, where a
        plan leaves that open. Raises UserError."""
        if self.sources.texts.evaluate != LOGGED:
            return {}
        from peer.learning.kinds.own_methods import deciding_number  # it imports torch

        task = plan.task
        return measure_keys(
            *deciding_number(self.sources, task.metric, task.direction, self.device)
        )

    def check(self, plan: Plan) -> None:
        """Raise UserError when `plan` cannot be run with it, before anything is."""
        check_sources(simulated(plan), self.sources)
        if self.needs_learners:
            self._check_without_engine()
        if self._mixed and (self.exact or self.reference):
            raise UserError(
                f"live peers train in float32, and so must an exact run: not {self.precision}",
                "leave out --precision, or --exact and " + flag("backend", "one-process"),
            )
        if threat := self.threat_to(plan):
            threat.attackers(plan)
            threat.check_method(plan.method)
        warn_of_choice(plan)

    def warn_of_idle_keys(
        self,
        plans: Sequence[Plan],
        *,
        given: Collection[str] | None = None,
        written: Sequence[Plan] = (),
    ) -> None:
        """Warn of the user's keys that have no effect in any of the plans of one command or call.

        `given` and `written` are as in `peer.runtime.start.idle_keys.warn_of_idle_keys`; the plans
        that come with panmesh always count as written. Raises UserError.
        """
        shipped = [Plan.load(path) for path in shipped_plans().values()]
        names = {plan.name for plan in plans}
        written = [*written, *(plan for plan in shipped if plan.name in names)]
        warn_of_idle_keys(plans, kind_of(self.sources).own_code, given=given, written=written)

    def _check_without_engine(self) -> None:
        """Refuse the options that the user's code leaves no room for."""
        is_app = self.sources.flower is not None
        if is_app and (self._mixed or self.device != "cpu"):
            raise UserError(
                "a Flower app chooses its own device and precision",
                "leave out " + flag("precision" if self._mixed else "device"),
            )
        if self._mixed:
            raise UserError(
                "with evaluate, peers are trained one at a time, and the engine's precision has no "
                "effect",
                "leave out " + flag("precision"),
            )
        if self.threat and self.threat.means.poisons and not kind_of(self.sources).reads_samples:
            changed = "samples, which only your code reads"
            if is_app:
                changed = "the data, which a Flower app loads itself"
            raise UserError(
                f"{self.threat.attack} changes {changed}",
                "take an attack on the model, such as sign-flip",
            )

    @property
    def needs_learners(self) -> bool:
        """Whether every peer needs a learner of its own, since the engine cannot run this code."""
        return not kind_of(self.sources).scores_outputs

    def model_marks(
        self, plan: Plan, engine: object = None, dataset: Dataset | None = None
    ) -> dict[str, str]:
        """Return the metadata that make exports of a run's models, where the bare weights are not
        the model: with a pretrained base, and for a module with a step, `evaluate` or a label's
        scale.

        The run's `engine` or `dataset` saves a reading of the data. Raises UserError.
        """
        texts = self.sources.texts
        has_own_code = texts.step is not None or texts.evaluate is not None
        needs_card = has_own_code or plan.task.kind == "regression"
        if not (uses_base(plan, texts.model) or (texts.model is not None and needs_card)):
            return {}
        from peer.export.learned import export_marks
        from simulations.engine.pool import Engine  # it imports torch

        if isinstance(engine, Engine) and engine.card.seed == plan.seed:
            card = engine.card
        else:  # the learners, or the nodes, have got these data already
            card = kind_of(self.sources).card(plan, dataset, self.device)
        return export_marks(card, plan.digest, plan.rounds)

    def threat_to(self, plan: Plan) -> Threat | None:
        """Return the threat to a run of `plan`, if there is one."""
        return None if plan.traits.is_alone else self.threat

    @property
    def _mixed(self) -> bool:
        return self.precision != "float32"

    @property
    def inputs_digest(self) -> str:
        """Eight hex digits of the names of the sources; empty if none is given."""
        if (app := self.sources.flower) is not None:
            return app.digest[:8]
        local = " ".join(text or "" for text in self.sources.texts).strip()
        return local and hashlib.sha256(local.encode()).hexdigest()[:8]

    def label(self, plan: Plan) -> str:
        """Return what tells results by other options apart in names; empty for the default."""
        # Such a plan has the digest of one with `epochs = 2`, which gives a step two passes.
        training = plan.training
        leaves_passes_open = not training.gives_epochs and training.steps is None
        has_bare_step = self.sources.step is not None and not self.needs_learners
        parts = {
            "one-pass": has_bare_step and leaves_passes_open,
            "exact": self.exact or self.reference,
            self.device: self.device != "cpu",
            self.precision: self._mixed,
        }
        names = [name for name, holds in parts.items() if holds]
        if self.inputs_digest:
            names.append(self.inputs_digest)
        if threat := self.threat_to(plan):
            names.append(threat.label)
        return "-".join(names)


class PopulationMaker:
    """Makes populations of plans, one at a time, and keeps the engine for the next if it fits.

    An engine takes seconds to start and to load its data; plans that differ in their method and its
    numbers only share one. Close it, or use it in a `with`.
    """

    def __init__(
        self,
        compute: ComputeOptions = ComputeOptions(),
        *,
        workers: int | None = None,
        sharded: Callable[[Plan], ShardedEngine] | None = None,
        dataset: Dataset | None = None,
    ) -> None:
        """`workers`: processes of the engine, one a core if not given; 0 for this process.
        `sharded`: starts an engine on several nodes instead. `dataset`: the data of a `reference`
        run, if they are read already."""
        self._dataset = dataset
        self.compute = compute
        self._sharded = sharded
        self._workers = workers
        self._engine: Engine | ShardedEngine | None = None
        self._serves = ""

    def make(self, plan: Plan) -> Population:
        """Return the population of a plan; that of an earlier call is of no use any more.

        Raises UserError for a method, model, data or device that cannot be used.
        """
        plan = simulated(plan)
        threat = self.compute.threat_to(plan)
        if self.compute.reference or self.compute.needs_learners or is_algorithm(plan.method):
            return self._of_learners(plan, threat)
        # The engine averages whole models only, and scores no validation samples.
        if plan.tailors_rounds or plan.training.hold_out:
            cause = "a tailored plan of auto" if plan.tailors_rounds else "training.hold_out"
            warn_once(f"{cause} trains one peer at a time, in this process")
            return self._of_learners(plan, threat)
        from simulations.engine.estimate import check_memory
        from simulations.populations.stacked import StackedPopulation

        if self._sharded is not None:
            self.close()
            self._engine = self._sharded(plan)
            return StackedPopulation(plan, plan.method, engine=self._engine)
        try:
            engine = self._engine_for(plan, threat)
        except StreamedDataError as error:
            if self.compute.precision != "float32":
                raise UserError(error.message, "leave out --precision") from None
            warn_once(f"{error.message}: one peer is trained at a time, in this process")
            return self._of_learners(plan, threat)
        check_memory(plan, engine.manifest.size, 0, 0)  # its matrices are there already
        if plan.traits.is_central:
            return CentralPopulation(plan, plan.method, EngineClients(engine), threat=threat)
        return StackedPopulation(
            plan, plan.method, exact=self.compute.exact, engine=engine, threat=threat
        )

    def _of_learners(self, plan: Plan, threat: Threat | None) -> Population:
        from simulations.populations.reference import ReferencePopulation, make_learners

        sources, device = self.compute.sources_for_run(), self.compute.device
        learners = make_learners(
            plan, sources=sources, dataset=self._dataset, threat=threat, device=device
        )
        if plan.traits.is_central:
            return CentralPopulation(plan, plan.method, LearnerClients(learners), threat=threat)
        return ReferencePopulation(plan, plan.method, learners=learners, threat=threat)

    def export_marks(self, plan: Plan) -> dict[str, str]:
        """Return the `model_marks` of the last population. Raises UserError."""
        return self.compute.model_marks(plan, self._engine, self._dataset)

    @property
    def crossing(self) -> dict[str, int]:
        """Bytes of models between the nodes of the last population, and those that cannot be
        avoided; empty on one machine."""
        if self._engine is None:  # its module imports torch, which a Flower app may not need
            return {}
        from simulations.engine.sharded import ShardedEngine

        if not isinstance(engine := self._engine, ShardedEngine):
            return {}
        return {"bytes_between_nodes": engine.moved, "bytes_that_must_cross": engine.needed}

    def close(self) -> None:
        """End the engine, if there is one."""
        if self._engine is not None:
            self._engine.close()
            self._engine = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _engine_for(self, plan: Plan, threat: Threat | None) -> Engine:
        from peer.learning.from_samples import check_model
        from simulations.engine.pool import Engine
        from simulations.populations.stacked import poisoned_holdings

        check_model(plan, self.compute.sources.texts.model)
        # What is held out for a gate is not trained on; a method's own gate spares small peers.
        own_gate = plan.traits.gate is not None and plan.gated
        special = own_gate or plan.traits.validates or plan.proximal or plan.traits.blend
        matching = {
            "loss_samples": plan.matching.loss_samples,
            "sketch_buckets": plan.matching.sketch_buckets or plan.traits.sketch_buckets,
            "outer_momentum": plan.matching.outer_momentum if special else plan.outer_momentum,
            "ema": plan.ema,
            "proximal": plan.proximal or None,
        }
        holds_out = plan.gated or plan.traits.validates or plan.traits.blend
        gate = plan.defence.model_dump(include={"gate", "gate_samples", "gate_share"})
        # A method's own prior gives way to a user's step; one that the plan asks for is refused.
        prior = plan.training.prior if special else plan.prior
        reads_rounds = plan.blends or plan.has_verdict or plan.training.cosine
        reads_rounds |= leaves_rate_open(plan) or plan.training.fine_tune > 0
        common = plan.model_copy(
            update={
                # One method stands for all that train in the usual way.
                "method": plan.method if special else "random",
                "rounds": plan.rounds if reads_rounds else 1,
                "defence": DefencePlan.model_validate(gate) if holds_out else UNDEFENDED,
                "matching": MatchingPlan.model_validate(matching),
                "network": plan.network.model_copy(update={"quantisation": plan.quantisation}),
                "training": plan.training.model_copy(update={"prior": prior}),
                "final": FinalPlan(
                    blend=plan.blends,
                    sums=plan.has_sums,
                    single_network=plan.final.single_network,
                    verdict=plan.has_verdict,
                ),
                "central": CentralPlan(),
                "cfl": CflPlan(),
            }
        )
        holdings = poisoned_holdings(plan, threat)
        serves = f"{common.digest} {plan.has_verdict} {plan.rolls}"
        if holdings is not None and threat is not None:
            serves += threat.label
        if not isinstance(self._engine, Engine) or self._serves != serves:
            self.close()
            self._engine = Engine(
                common,
                sources=self.compute.sources,
                workers=self._workers,
                exact=self.compute.exact,
                device=self.compute.device,
                precision=self.compute.precision,
                holdings=holdings,
                most=MOST_SHARED,
            )
            self._serves = serves
        return self._engine
