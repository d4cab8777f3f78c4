"""Builds the learners whose samples panmesh reads, and whose module it calls itself."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from peer.base.logs import warn_once
from peer.base.sources import Sources
from peer.data.dataset.card import ModelCard, Preprocessing
from peer.data.dataset.dataset import Dataset, is_text
from peer.data.dataset.partition import PeerData, Poison, blank_inputs, deal
from peer.data.loading.loading import data_key, read_data
from peer.data.pretrained.base import Base, check_base, uses_base
from peer.errors import UserError
from peer.learning.blend.registry import tell_of_limits
from peer.learning.blend.stage import BlendStage
from peer.learning.ending.stage import with_verdict
from peer.learning.learner import FINAL, MAKING, TRAINED_TWICE, Learner, LocalState
from peer.learning.personal import with_personal
from peer.learning.task_check import check_without_base
from peer.learning.training import sklearn_learner
from peer.learning.training.budget import Budget
from peer.learning.training.recipe import SiteRecipe
from peer.learning.training.tasks import output_count, task_for, task_of
from peer.learning.training.validation_samples import with_held_out
from peer.learning.trial import initial_vector, try_learner
from peer.plan import Plan, TrainingPlan
from peer.plan.catalog import CUSTOM, LANGUAGE_MODEL, model_of
from peer.wording import either, flag

if TYPE_CHECKING:
    from torch import nn

    from peer.learning.training.torch_learner import TorchLearner

_shared: dict[tuple[object, ...], Dataset] = {}
"""The last data set that was dealt, by its `data_key`: it is loaded once for a process's peers."""
_provided: dict[tuple[object, ...], Dataset] = {}
"""The data set that this process was given, by its `data_key`."""


@dataclass(frozen=True)
class Site:
    """Peer `index` of a `plan`, and how it runs: see `peer.learning.build.prepare`."""

    plan: Plan
    index: int
    dealt: bool = False
    device: str = "cpu"
    threads: int = 1
    poison: Poison | None = None
    cluster: int | None = None
    part: float = 1.0
    budget: Budget | None = None
    dataset: Dataset | None = None
    wants_verdict: bool = False
    start: LocalState | None = None

    def plan_for(self, weights: int) -> Plan:
        """Return the plan with a verdict, if that is wanted and the model is not too large."""
        is_cheap = weights <= TRAINED_TWICE and self.plan.adapter is None
        return with_verdict(self.plan) if self.wants_verdict and is_cheap else self.plan


class Reading(NamedTuple):
    """A site's `dataset`, its `share` of that, and its `card`. The share `is_as_given` if nothing
    has divided or changed the samples. `make` returns an unused learner for a plan and a share."""

    dataset: Dataset
    share: PeerData
    card: ModelCard
    is_as_given: bool
    make: Callable[..., TorchLearner | sklearn_learner.EstimatorLearner]


def read_site(site: Site, sources: Sources) -> Reading:
    """Read and deal the samples of a site. Raises UserError."""
    plan, index, dataset = site.plan, site.index, site.dataset
    data = sources.texts.data
    if data is None and dataset is None and plan.data == "own":
        raise UserError("the plan wants each peer's own data", "name them: " + flag("data", "SPEC"))
    own = (data is not None or plan.data == "own") and not site.dealt
    if dataset is None:
        dataset = load_data(plan, sources, shared=not own, index=index, device=site.device)
    check_inputs(plan.model, dataset)
    tell_of_batch(plan, dataset)
    share = deal(
        dataset, plan, index, own=own, poison=site.poison, cluster=site.cluster, part=site.part
    )
    share = with_held_out(share, plan, index)
    card = replace(card_of(plan, dataset, sources), site=dataset.site_table_of(index))
    make = partial(
        _learner,
        card,
        index,
        device=site.device,
        threads=site.threads,
        start=site.start,
        step=sources.load_step(),
        recipe=SiteRecipe(),
    )
    is_undivided = plan.partition.kind == "sites" or (own and plan.partition.kind == "none")
    is_as_given = is_undivided and site.poison is None and site.part == 1
    return Reading(dataset, share, card, is_as_given, make)


def tried_learner(
    site: Site, reading: Reading, plan: Plan
) -> TorchLearner | sklearn_learner.EstimatorLearner:
    """Return an unused learner that trains by a `plan`, after a dry run. Raises UserError."""
    learner = reading.make(plan, reading.share, budget=site.budget)
    if site.start is None:
        _check_factory(reading.card, learner)
    try_learner(learner, plan)
    return learner


def blending_learner(site: Site, sources: Sources) -> tuple[Learner, ModelCard]:
    """Return a learner that panmesh scores, and its card. Raises UserError."""
    dataset, share, card, _, make = reading = read_site(site, sources)
    whole = tried_learner(site, reading, site.plan)
    plan = site.plan_for(whole.manifest.whole_size)
    tell_of_limits(plan, dataset, len(share.train_y), card.task)
    if not (plan.blends or plan.has_verdict):
        return with_personal(whole, plan), card
    stage = BlendStage(whole, plan, site.index, share, task=task_of(card.sources.task), make=make)
    return with_personal(stage, plan), card


def tell_of_batch(plan: Plan, dataset: Dataset) -> None:
    """Warn where panmesh's step takes batches of another size than the user's DataLoader."""
    has_step = dataset.calling is not None and dataset.calling.has_step
    is_the_loaders = has_step or "batch" in plan.training.tailor
    if dataset.batch_size not in (1, plan.training.batch) and not is_the_loaders:
        warn_once(
            f"batches have {plan.training.batch} samples, as the plan's training.batch says, and "
            f"not the DataLoader's {dataset.batch_size}"
        )


def card_of(plan: Plan, dataset: Dataset, sources: Sources) -> ModelCard:
    """Return the card of the plan's model of a data set."""
    factory = sources.factory_for_card() if dataset.base is None else None
    prepared = {name: getattr(dataset, name) for name in Preprocessing.__annotations__}
    return ModelCard(
        plan.model,
        factory,
        plan.seed,
        dataset.schema,
        dataset.left_out,
        task=sources.texts.task or plan.task.kind,
        code=sources.code(),
        buffers=plan.training.buffers if plan.model == CUSTOM else None,
        **prepared,
    )


def plan_of_card(card: ModelCard) -> Plan:
    """Return a plan under which a learner has the layout of a card's model."""
    training = TrainingPlan(buffers=card.shared_buffers)
    model = {} if card.buffers is None else {"model": CUSTOM}
    # A copy does not get the default method of a custom model, which would add a prior.
    return Plan(n=2, seed=card.seed, training=training).model_copy(update=model)


_FACTORIES_SEEN: set[tuple[object, ...]] = set()
"""Factories that this process has called twice."""
_LARGE = 1 << 24
"""Values of a model that is not built a second time to look at its factory."""


def _check_factory(card: ModelCard, learner: Learner) -> None:
    """Raise UserError when a person's factory makes another model at a second call, as `rebuild`
    needs it. Checked once a process."""
    schema = card.schema
    seen = (card.factory, schema.shape, schema.classes, card.seed)
    if card.factory is None or seen in _FACTORIES_SEEN or learner.manifest.whole_size > _LARGE:
        return
    from peer.learning.training.torch_learner import TorchLearner

    if isinstance(learner, TorchLearner):
        learner.check_same(module_of(card))
    _FACTORIES_SEEN.add(seen)


def load_data(
    plan: Plan,
    data: Sources | str | None,
    *,
    shared: bool = False,
    dealt: bool = False,
    task: str | None = None,
    index: int | None = None,
    model: str | None = None,
    device: str = "cpu",
) -> Dataset:
    """Return the data of the spec `data`, else of the plan, with labels for the plan's `task`.

    `dealt`: they are all peers' data, not those of peer `index`. `shared`: they are dealt, and one
    copy serves all callers in this process. `model`, `device`: as in `prepare`. Raises UserError.
    Sources in place of the spec bring their own model and task.
    """
    sources = data if isinstance(data, Sources) else Sources(data, model, task)
    spec = sources.texts.data or plan.data
    targets = task_for(plan, sources.task).targets
    read = partial(read_data, spec, plan, targets, sources=sources, device=device)
    if not (shared or dealt or sources.data is None):
        return read(index=index).dataset()
    key = data_key(sources, plan, targets)
    # What was read of a program's objects must not outlive its call.
    kept = sources.scans.setdefault("dealt", {}) if sources.has_objects else _shared
    dataset = _provided.get(key) or (kept.get(key) if shared else None)
    if dataset is None:
        dataset = read(dealt=True).dataset()
        if shared:
            kept.clear()
            kept[key] = dataset
    return dataset


def forget_shared() -> None:
    """Let `load_data` read the dealt data again, since their files may have changed."""
    _shared.clear()


def provide(key: tuple[object, ...], dataset: Dataset) -> None:
    """Let `load_data` return `dataset` for the dealt data of a `data_key`: a process on
    another machine may lack the files. It replaces an earlier one."""
    _provided.clear()
    _provided[key] = dataset


def check_step(plan: Plan, sources: Sources) -> None:
    """Raise UserError for a training step that cannot be loaded, or has no module to train."""
    if sources.load_step() is not None and model_of(plan.model).library == "sklearn":
        raise UserError(
            f"train: the model {plan.model} is no torch module", "take mlp, or a module of your own"
        )


def check_model(plan: Plan, model: str | None) -> None:
    """Raise UserError unless `model`, what --model says, fits the plan."""
    if uses_base(plan, model):
        check_base(plan, model)
        return
    if (plan.model == CUSTOM) != (model is not None):
        if model is None:
            raise UserError(
                "the plan's model is custom",
                either(
                    "name it: " + flag("model", "module:function"),
                    python="give its class, such as model=Net",
                ),
            )
        raise UserError(
            f"the plan's model is {plan.model}, not custom",
            "leave out " + flag("model") + ', or give the plan model = "custom"',
        )
    check_without_base(plan)


def check_inputs(model: str, dataset: Dataset) -> None:
    """Raise UserError when a built-in model takes token ids and the data are numbers, or not."""
    text = is_text(dataset.train_x)
    if model == CUSTOM or model_of(model).text == text:
        return
    if text:
        raise UserError(f"the model {model} takes numbers, not text", "use the model lstm")
    raise UserError(
        f"the model {model} takes text, not numbers", "give it " + flag("data", "text:FILE")
    )


def rebuilt(card: ModelCard, state: Iterable[str], device: str) -> Learner:
    """Return a learner without data: see `peer.learning.build.rebuild`."""
    schema = card.schema
    blank = blank_inputs(2, schema.shape, text=schema.text)
    if card.calling is not None and card.fields:
        blank += 1  # a length or a mask of zeros would make many a module fail
    labels = np.zeros(2, dtype=np.int64)  # nothing is trained or evaluated on them
    data = PeerData(
        blank,
        labels,
        blank,
        labels,
        schema.classes,
        schema.shape,
        target=card.label_scale,
        coded=card.is_coded,
        fields=card.fields,
        calling=card.calling,
        is_blank=True,
    )
    plan, make = plan_of_card(card), partial(_learner, card, 0, device=device)
    if any(name.startswith((FINAL, MAKING)) for name in state):
        return BlendStage(
            make(plan, data), plan, 0, data, task=task_of(card.sources.task), make=make
        )
    return make(plan, data)


def _learner(
    card: ModelCard,
    index: int,
    plan: Plan,
    data: PeerData,
    *,
    device: str = "cpu",
    threads: int = 1,
    budget: Budget | None = None,
    start: LocalState | None = None,
    step: Callable[..., object] | None = None,
    recipe: SiteRecipe | None = None,
) -> TorchLearner | sklearn_learner.EstimatorLearner:
    if start is not None:
        make = partial(_learner, card, index, plan, data, device=device, threads=threads)
        learner = make(budget=budget, step=step, recipe=recipe)
        learner.start_from(initial_vector(learner, start))
        return learner
    task = task_of(card.sources.task)
    if model_of(card.model).library == "sklearn":
        if device not in ("cpu", "auto"):
            raise UserError(f"the model {card.model} runs on the cpu only, not on {device}")
        return sklearn_learner.EstimatorLearner(card.model, data, plan, index, task=task)

    import torch

    from peer.learning.training.torch_learner import TorchLearner

    torch.set_num_threads(threads)
    module = module_of(card, data.shape)
    return TorchLearner(
        module, data, plan, index, device=device, budget=budget, task=task, step=step, recipe=recipe
    )


def module_of(card: ModelCard, shape: tuple[int, ...] | None = None) -> nn.Module:
    """Return the torch module of a card, with w_0; for inputs of another `shape` if one is given.
    Raises UserError."""
    from peer.compute.architectures import head
    from peer.compute.factories import instantiate
    from peer.data.sources.own_module.batches import factory_shape
    from peer.learning.modules import models

    shape = shape or card.schema.shape
    outputs = output_count(task_of(card.sources.task), card.schema.classes)
    if card.base is not None and card.base.lora is not None:
        from peer.learning.modules.lora import Adapted

        classifies = card.task != LANGUAGE_MODEL
        return Adapted(Base.of_card(card.base), outputs if classifies else None, card.seed)
    if card.base is not None:
        return instantiate(head, shape, outputs, card.seed)
    shape = factory_shape(card.fields) if card.fields else shape
    if card.calling is not None:
        outputs = card.calling.outputs or outputs
    return models.build_model(card.model, shape, outputs, card.seed, factory=card.sources.model)
