"""One class for each kind of a user's code. None imports torch or Flower before it must."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, ClassVar, Literal

from peer.base.sources import Sources
from peer.base.user_code import import_factory
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Dataset
from peer.data.pretrained.base import uses_base
from peer.errors import UserError
from peer.learning import from_samples
from peer.learning.from_samples import Site
from peer.learning.learner import Learner, digest
from peer.learning.task_check import TASK_METRICS, check_app_plan, check_measured_plan, check_metric
from peer.learning.training.tasks import task_for
from peer.learning.trial import check_same_model
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, model_of
from peer.wording import flag

if TYPE_CHECKING:
    from torch import nn


class Kind:
    """The interface, and the usual kind: panmesh reads the samples and scores the outputs, and its
    own step or the user's trains. A period ends with a blend. All methods may raise UserError.

    Attributes:
        reads_samples: whether panmesh can read, deal, change and send the samples.
        scores_outputs: whether it can score any network on any samples, as the engine needs it.
    """

    reads_samples: ClassVar[bool] = True
    scores_outputs: ClassVar[bool] = True

    def __init__(self, sources: Sources) -> None:
        self.sources = sources

    def check(self, plan: Plan) -> None:
        """Refuse a plan that the user's code does not fit, before any data are read."""
        from_samples.check_model(plan, self.sources.texts.model)
        task_for(plan, self.sources.task)
        self._check_measure(plan)
        from_samples.check_step(plan, self.sources)

    def _check_measure(self, plan: Plan) -> None:
        if plan.task.kind != CUSTOM:
            check_metric(plan, TASK_METRICS[plan.task.kind])

    @property
    def own_code(self) -> Literal["none", "step", "loop"]:
        """What the user's code does in training: nothing, the step, or the whole loop. It builds no
        module, so it misses the `training_step` of one that a function returns."""
        if not self.reads_samples:
            return "loop"
        if self.sources.step is not None:
            return "step"
        if not self.sources.has_own_module:
            return "none"
        from peer.compute.steps import has_training_step  # it imports torch

        factory = self.sources.model
        if isinstance(factory, str):
            with suppress(UserError):  # building the learner says what is wrong
                factory = import_factory(factory)
        return "step" if has_training_step(factory) else "none"

    def check_all_sites(self, plan: Plan) -> None:
        """Refuse data that do not serve all peers of a simulation."""

    def check_scenario(self, change: str) -> None:
        """Refuse a scenario that makes a `change` of the peers' data, such as "poisons data"."""

    def learner(self, site: Site) -> tuple[Learner, ModelCard]:
        """Return the unused learner of a site, and what is needed to build its model again."""
        self.check(site.plan)
        return from_samples.blending_learner(site, self.sources)

    def learners(self, sites: Sequence[Site]) -> list[Learner]:
        """Return the unused learners of all sites of a simulation."""
        self.check_all_sites(sites[0].plan)
        learners = [self.learner(site)[0] for site in sites]
        first = digest(learners[0])
        for index, learner in enumerate(learners):
            check_same_model(index, digest(learner), first)
        return learners

    def card(self, plan: Plan, dataset: Dataset | None = None, device: str = "cpu") -> ModelCard:
        """Return the card of a simulation's models. Its `dataset` saves a reading of the data."""
        dataset = dataset or from_samples.load_data(plan, self.sources, shared=True, device=device)
        return from_samples.card_of(plan, dataset, self.sources)

    @staticmethod
    def module(card: ModelCard) -> nn.Module:
        """Return the torch module of a card, with w_0."""
        return from_samples.module_of(card)

    @staticmethod
    def rebuilt(card: ModelCard, state: Iterable[str], device: str) -> Learner:
        """See `peer.learning.build.rebuild`."""
        return from_samples.rebuilt(card, state, device)


class WithMeasure(Kind):
    """panmesh reads the samples, and the user's `evaluate` scores. A period ends with one network,
    as it does for all kinds below."""

    scores_outputs = False

    def _check_measure(self, plan: Plan) -> None:
        self.sources.load_evaluate()
        check_measured_plan(plan, self.sources)
        if model_of(plan.model).library == "sklearn":
            raise UserError(
                f"evaluate: the model {plan.model} is no torch module",
                "take mlp, or a module of your own",
            )
        if uses_base(plan, self.sources.texts.model):
            raise UserError(
                "evaluate: of a pretrained model, panmesh trains a head or an adapter, which is no "
                "module that takes your batches",
                "make the whole model in a function of your own, and give that as " + flag("model"),
            )
        if plan.training.prior and "prior" not in plan.training.tailor:
            raise UserError(
                "training.prior: evaluate gets the bare network, which has no prior", "leave it out"
            )
        if plan.privacy.enabled:
            raise UserError(
                "privacy: evaluate sees the samples without noise, and epsilon does not count what "
                "it chooses",
                "leave out " + flag("evaluate"),
            )

    def learner(self, site: Site) -> tuple[Learner, ModelCard]:
        """See `Kind`."""
        from peer.learning.measured.build import learner_on_samples

        self.check(site.plan)
        return learner_on_samples(site, self.sources)


class Opaque(Kind):
    """The user's step trains, and the user's `evaluate` scores if there is one. A LightningModule
    brings both. panmesh looks into no batch, and never calls `forward`."""

    reads_samples = False
    scores_outputs = False

    def check(self, plan: Plan) -> None:
        """See `Kind`."""
        self.sources.load_evaluate()
        self.sources.load_step()
        check_measured_plan(plan, self.sources)
        if plan.model != CUSTOM:
            raise UserError(
                f"the plan's model is {plan.model}, not custom", 'give the plan model = "custom"'
            )
        if self.sources.task is not None or self.sources.options:
            option = self.sources.options.partition("=")[0]
            given = option if self.sources.task is None else "task"
            raise UserError(
                f"{given} has no effect, since train and evaluate get the data as they are",
                "leave it out",
            )
        if (partition := plan.partition.kind) not in ("none", "sites"):
            raise UserError(
                f"the partition {partition} would change samples, which only your code reads",
                "leave it out, and give each site its own loaders",
            )

    def check_all_sites(self, plan: Plan) -> None:
        """See `Kind`."""
        from peer.learning.opaque.loaders import check_all_sites

        check_all_sites(self.sources, plan)

    def check_scenario(self, change: str) -> None:
        """See `Kind`."""
        raise UserError(
            f"the scenario {change}, but only your code reads their samples",
            "leave that out, and give each site the loaders that it should have",
        )

    def learner(self, site: Site) -> tuple[Learner, ModelCard]:
        """See `Kind`."""
        from peer.learning.measured.build import opaque_learner

        self.check(site.plan)
        return opaque_learner(site, self.sources)

    def card(self, plan: Plan, *_: object, **__: object) -> ModelCard:
        """See `Kind`."""
        from peer.learning.measured.build import opaque_card

        return opaque_card(plan, self.sources)

    @staticmethod
    def module(card: ModelCard) -> nn.Module:
        """See `Kind`."""
        from peer.learning.measured.build import opaque_module

        return opaque_module(card)

    @staticmethod
    def rebuilt(card: ModelCard, _state: Iterable[str], device: str) -> Learner:
        """See `Kind`."""
        from peer.learning.measured.build import rebuild_opaque

        return rebuild_opaque(card, device)


class App(Kind):
    """A Flower app has its own data, model, training and evaluation. Its model has no card."""

    reads_samples = False
    scores_outputs = False

    def check(self, plan: Plan) -> None:
        """See `Kind`."""
        check_app_plan(plan)

    def check_scenario(self, change: str) -> None:
        """See `Kind`."""
        raise UserError(
            f"the scenario {change}, but a Flower app loads its data itself",
            "leave that out, and let the app do it by partition-id and server-round",
        )

    def learners(self, sites: Sequence[Site]) -> list[Learner]:
        """See `Kind`. All sites share one import of the app."""
        from peer.learning.flower.build import app_learners

        return app_learners(self.sources, sites[0].plan)


def kind_of(sources: Sources) -> Kind:
    """Return the kind of sources that have passed `peer.learning.kinds.decision.with_measure`."""
    if sources.flower is not None:
        return App(sources)
    if sources.is_opaque:
        return Opaque(sources)
    return Kind(sources) if sources.evaluate is None else WithMeasure(sources)


def kind_of_card(card: ModelCard) -> type[Kind]:
    """Return the kind that builds a stored model again."""
    return Opaque if card.is_opaque else Kind
