"""Puts a peer's learner together from the plan and from what the person gave on this machine, and
builds it again, without the data, to use what was learned.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import numpy as np

from peer.base.logs import warn_once
from peer.base.sources import Sources, asking_for_step
from peer.data.dataset.card import ModelCard, Preprocessing
from peer.data.dataset.dataset import Dataset, is_text
from peer.data.dataset.partition import PeerData, Poison, blank_inputs, deal
from peer.data.loading.loading import data_key, read_data
from peer.data.pretrained.base import Base, check_base, uses_base
from peer.errors import UserError
from peer.learning.blend.access import with_verdict
from peer.learning.blend.registry import tell_of_limits
from peer.learning.blend.stage import BlendStage
from peer.learning.learner import FINAL, MAKING, TRAINED_TWICE, Learner, LocalState
from peer.learning.measured.training_plan import plan_of_training
from peer.learning.personal import with_personal
from peer.learning.task_check import (
    TASK_METRICS,
    check_measured_plan,
    check_metric,
    check_without_base,
)
from peer.learning.training import sklearn_learner
from peer.learning.training.budget import Budget
from peer.learning.training.tasks import output_count, task_of
from peer.learning.training.tasks import task_for as task_for  # noqa: PLC0414
from peer.learning.trial import initial_vector, try_learner
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, LANGUAGE_MODEL, model_of
from peer.wording import either, flag

if TYPE_CHECKING:
    from torch import nn

    from peer.learning.training.torch_learner import TorchLearner

_shared: dict[tuple[object, ...], Dataset] = {}
"""The last data set that was dealt, by its `data_key`: it is loaded once for a process's peers."""
_provided: dict[tuple[object, ...], Dataset] = {}
"""The data set that this process was given, by its `data_key`."""


def make_learner(plan: Plan, index: int, *, data: str | None = None) -> Learner:
    """Return the learner of peer `index` of a plan whose model is built in, on the CPU.

    `data` as in `prepare`. Raises UserError.
    """
    learner, _ = prepare(plan, index, data=data)
    return learner


def prepare(
    plan: Plan,
    index: int,
    *,
    data: str | None = None,
    dealt: bool = False,
    model: str | None = None,
    device: str = "cpu",
    threads: int = 1,
    poison: Poison | None = None,
    cluster: int | None = None,
    part: float = 1.0,
    budget: Budget | None = None,
    task: str | None = None,
    dataset: Dataset | None = None,
    verdict: bool = False,
    start: LocalState | None = None,
    sources: Sources | None = None,
) -> tuple[Learner, ModelCard]:
    """Return the learner of peer `index`, and what is needed to build its model again.

    `data`: a spec of the peer's own data, or, if `dealt`, of data that are dealt to all peers
    instead of the plan's. `model`: what --model says, a module factory or a pretrained model.
    `device`: cpu, cuda or auto. `threads`: torch's, in this process. `poison`, `cluster`, `part`:
    an experiment's, see `deal`. `budget`: the spent privacy budget, none spent by default. `task`:
    what --task says. `dataset`: what `data` names, if it is loaded already. `verdict`: make one
    where the plan says nothing, unless the model is large. `start`: the tensors of w_0 by name, if
    the plan names a model to start from. Raises UserError when something is missing or does not
    fit, or a trial step fails. `sources` replace `data`, `model` and `task`.

    [choice] One thread by default: small models gain little from a second, lose tenfold when peers
    share the cores, and one thread repeats bit by bit.
    """
    sources = sources or Sources(data, model, task)
    if sources.is_opaque:
        from peer.learning.measured.build import prepare_opaque

        return prepare_opaque(
            plan, index, sources, device=device, threads=threads, verdict=verdict, start=start
        )
    check_sources(plan, sources)
    data = sources.texts.data
    if data is None and dataset is None and plan.data == "own":
        raise UserError("the plan wants each peer's own data", "name them: " + flag("data", "SPEC"))
    own = (data is not None or plan.data == "own") and not dealt
    if dataset is None:
        dataset = load_data(plan, sources, shared=not own, index=index, device=device)
    check_inputs(plan.model, dataset)
    tell_of_batch(plan, dataset)
    share = deal(dataset, plan, index, own=own, poison=poison, cluster=cluster, part=part)
    card = replace(card_of(plan, dataset, sources), site=dataset.site_table_of(index))
    make = partial(
        _learner, card, index, device=device, threads=threads, start=start, step=sources.load_step()
    )
    if sources.evaluate is not None:
        _check_no_table(dataset)
    training = plan if sources.evaluate is None else plan_of_training(plan)
    with asking_for_step(sources):
        learner: Learner = (whole := make(training, share, budget=budget))
        if start is None:
            _check_factory(card, learner)
        try_learner(learner, training)
    if verdict and _size(learner) <= TRAINED_TWICE and plan.adapter is None:
        plan = with_verdict(plan)
    if sources.evaluate is not None:
        from peer.learning.measured.build import prepare_measured

        kind = plan.partition.kind
        is_undivided = kind == "sites" or (own and kind == "none")
        is_as_given = is_undivided and poison is None and part == 1
        learner = prepare_measured(
            plan, index, sources, share, make=make, is_as_given=is_as_given, device=device
        )
        return learner, card
    tell_of_limits(plan, dataset, len(share.train_y), card.task)
    if plan.blends or plan.has_verdict:
        learner = BlendStage(whole, plan, index, share, task=task_of(card.sources.task), make=make)
    return with_personal(learner, plan), card


def _check_no_table(dataset: Dataset) -> None:
    if dataset.labels or dataset.features is not None:
        raise UserError(
            "evaluate: a table's model is a network on encoded columns, or trees, and no module "
            "that takes your batches",
            "leave out " + flag("evaluate") + ", or give arrays or loaders",
        )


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
    factory = sources.texts.model if dataset.base is None else None
    prepared = {name: getattr(dataset, name) for name in Preprocessing.__annotations__}
    return ModelCard(
        plan.model,
        factory,
        plan.seed,
        dataset.schema,
        dataset.left_out,
        task=sources.texts.task or plan.task.kind,
        code=sources.code(),
        **prepared,
    )


_FACTORIES_SEEN: set[tuple[object, ...]] = set()
"""Factories that this process has called twice."""
_LARGE = 1 << 24
"""Values of a model that is not built a second time to look at its factory."""


def _size(learner: Learner) -> int:
    return learner.manifest.size + sum(entry.size for entry in learner.manifest.frozen)


def _check_factory(card: ModelCard, learner: Learner) -> None:
    """Raise UserError when a person's factory makes another model at a second call, as `rebuild`
    needs it. Checked once a process."""
    schema = card.schema
    seen = (card.factory, schema.shape, schema.classes, card.seed)
    if card.factory is None or seen in _FACTORIES_SEEN or _size(learner) > _LARGE:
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


def provide(key: tuple[object, ...], dataset: Dataset) -> None:
    """Let `load_data` return `dataset` for the dealt data of a `data_key`: a process on
    another machine may lack the files. It replaces an earlier one."""
    _provided.clear()
    _provided[key] = dataset


def check_sources(plan: Plan, sources: Sources) -> None:
    """Raise UserError unless the user's model, task and step fit the plan."""
    check_model(plan, sources.texts.model)
    task_for(plan, sources.task)
    if sources.evaluate is not None:
        check_measure(plan, sources)
    elif plan.task.kind != CUSTOM:
        check_metric(plan, TASK_METRICS[plan.task.kind])
    check_step(plan, sources)


def check_measure(plan: Plan, sources: Sources) -> None:
    """Raise UserError for an `evaluate` that cannot be loaded, or cannot decide under a plan."""
    sources.load_evaluate()
    check_measured_plan(plan, sources)
    if sources.is_opaque:
        return
    if model_of(plan.model).library == "sklearn":
        raise UserError(
            f"evaluate: the model {plan.model} is no torch module",
            "take mlp, or a module of your own",
        )
    if uses_base(plan, sources.texts.model):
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
            "privacy: evaluate sees the samples without noise, and epsilon does not count what it "
            "chooses",
            "leave out " + flag("evaluate"),
        )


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


def rebuild(card: ModelCard, state: Iterable[str] = (), device: str = "cpu") -> Learner:
    """Return a learner of the card's model without data: it applies any vector of its manifest, and
    takes a local `state` of these names. Raises UserError when it cannot be built."""
    if card.is_opaque:
        from peer.learning.measured.build import rebuild_opaque

        return rebuild_opaque(card, device)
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
    plan, make = Plan(n=2, seed=card.seed), partial(_learner, card, 0, device=device)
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
) -> TorchLearner | sklearn_learner.EstimatorLearner:
    if start is not None:
        learner = _learner(
            card, index, plan, data, device=device, threads=threads, budget=budget, step=step
        )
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
        module, data, plan, index, device=device, budget=budget, task=task, step=step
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
