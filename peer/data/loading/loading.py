"""`load_dataset` turns a short text, a *spec*, into a `Dataset`.

A spec is a source's name, an argument after a colon where it takes one, and options after `#`:

    digits | fashion-mnist[:FOLDER] | mnist[:FOLDER] | cifar10[:FOLDER]
    npz:FILE[#standardise=yes] | module:function[#standardise=yes]
    [table:]FILES#label=COLUMN[&group=COLUMN&omit=COLUMNS&...], also as csv:, xlsx: and so on
    images:FOLDER[#size=N&colour=grey|rgb]
    text:FILE[#words=V&window=L&vocabulary=FILE&topic=N]
    ...#shard=i/n&test=FRACTION

`shard` keeps the i-th (from 0) of n shares of the training data; `test` is the share held out for
testing where the data have no test set of their own (0.2 if not given). `standardise` centres
and scales every feature, by one encoding for the whole federation. FILES are paths
and patterns (`site/*.csv`), COLUMNS names, with `|` between them; see `spec`.
"""

from __future__ import annotations

from dataclasses import replace

from peer import wording
from peer.base.sources import Sources, as_sources
from peer.base.user_code import HELD
from peer.data.dataset.card import ModelCard
from peer.data.dataset.classes import ClassPlan
from peer.data.dataset.dataset import Dataset, Samples
from peer.data.loading.by_row import check_draw
from peer.data.loading.kinds import read_raw
from peer.data.loading.local_data import LocalData
from peer.data.loading.reading import Draw, Reading, takes_changes
from peer.data.pretrained.base import uses_base
from peer.data.sources.arrays import npz_parts, read_npz
from peer.data.sources.by_position import reader_by_position
from peer.data.sources.functions import for_own_module
from peer.data.sources.objects import has_folders, read_object
from peer.data.sources.registry import parse_spec, reader_of
from peer.data.sources.spec import Request, flag, fraction, shard
from peer.data.sources.tabular import table_files
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, DATA_SETS, HUB, LANGUAGE_MODEL
from peer.plan.tables.data import Encoding, TablePlan, Targets

__all__ = ["LocalData", "data_key", "infer_task", "load_dataset", "read_data"]


def read_data(
    spec: str,
    plan: Plan,
    targets: Targets = "classes",
    *,
    dealt: bool = False,
    index: int | None = None,
    card: ModelCard | None = None,
    model: str | None = None,
    device: str = "cpu",
    is_new: bool = False,
    sources: Sources | None = None,
    draw: Draw | None = None,
) -> LocalData:
    """Read the data that `spec` names, for a task that takes `targets`; see `Reading` for the rest.

    `model` is what --model says; a pretrained one computes its features on `device`. A peer that
    `is_new` has learned nothing yet, so its `card` is that of a model to start from. Raises
    UserError, in one line, for whatever cannot be used. `sources` replace `model`, and have the
    object that `spec` may name.
    """
    sources = sources or Sources(spec, model)
    model = sources.texts.model
    names = plan.class_names
    read, request = parse_spec(spec, ClassPlan(len(names) if names else plan.classes, names))
    options = request.options
    # A mistake in an option is told before a large file is read.
    fraction(options.get("test"))
    shard(options.get("shard"))
    flag(options, "standardise")
    planned = None if plan.encoding == Encoding() else plan.encoding
    encoding = planned if card is None else card.encoding
    request = replace(
        request, roles=plan.table, targets=targets, encoding=encoding, seed=plan.seed,
        model=plan.model, pretrained=uses_base(plan, model),
        labelled=plan.task.kind != LANGUAGE_MODEL, stored=card.dialect if card else None,
        unnamed=card is not None and card.schema.class_names is None, dealt=dealt,
        resumed=card is not None and not is_new,
        by_cell=plan.has_noise and (not dealt or encoding is not None),
        codes=card.site.codes if card and card.site else None, sources=sources, device=device,
    )  # fmt: skip
    if card is not None:
        request = _by_card(request, card, plan)
    if request.takes_classes:
        request = _for_growing_data(request, plan, card, is_new=is_new)
    if request.by_position:
        read = reader_by_position(read, request)
    elif has_own_module(plan, sources) and (card is None or card.calling is not None):
        request = replace(
            request,
            as_written=True,
            calling=card.calling if card else None,
            has_own_task=plan.task.kind == CUSTOM,
        )
        read = _read_npz_for_module if read is read_npz else read
    raw = read_raw(read, request)
    reading = Reading(spec, request, plan, dealt, index, card, is_new, draw)
    check_draw(reading, raw.roles)
    return raw.local(reading)


def _by_card(request: Request, card: ModelCard, plan: Plan) -> Request:
    """Return a request with the properties of a stored model's inputs and split."""
    # Built-in data have no units, so every draw of them is plain. Epsilon needs the units in any
    # case, because they bound what one subject adds to a sum.
    is_exempt = request.text.partition(":")[0] in DATA_SETS or bool(plan.epsilon)
    has_plain_split = card.has_plain_split and not is_exempt
    return replace(request, by_position=card.reads_by_position, has_plain_split=has_plain_split)


def _for_growing_data(
    request: Request, plan: Plan, card: ModelCard | None, *, is_new: bool
) -> Request:
    """Return a device's request, which lets new classes pass where the data may have grown.

    The first start of a run that ends is watched by a person, who should hear of a mistake at once.
    """
    schema = card.schema if card is not None and request.resumed else None
    may_grow = schema is not None or (is_new and takes_changes(plan) and not plan.has_noise)
    return replace(request, schema=schema, classes=replace(request.classes, may_grow=may_grow))


def has_own_module(plan: Plan, sources: Sources) -> bool:
    """Tell whether the model is a torch module of the user's."""
    model = sources.texts.model
    return plan.model == CUSTOM and model is not None and not uses_base(plan, model)


def _read_npz_for_module(request: Request) -> Samples:
    return for_own_module({"": npz_parts(request.argument)}, request)


def data_key(sources: Sources, plan: Plan, targets: Targets) -> tuple[object, ...]:
    """Return all that dealt data depend on: equal keys give equal data sets."""
    partition = plan.partition
    spec = sources.texts.data or plan.data
    model = sources.texts.model
    base = (plan.model, model, plan.pretrained, plan.adapter, plan.task.kind)
    return (
        spec, model, sources.texts.step, targets,
        plan.seed, plan.classes, plan.class_names, plan.table, plan.encoding,
        plan.describes_data, plan.model == CUSTOM, plan.privacy.enabled,
        plan.privacy.enabled and (plan.blends or plan.has_verdict), plan.share, bool(plan.epsilon),
        plan.start, plan.final.single_network,
        partition.kind == "sites", partition.kind == "natural", partition.names,
        base if uses_base(plan, model) else None,
    )  # fmt: skip


def load_dataset(
    spec: str, *, seed: int, classes: int | None = None, class_names: tuple[str, ...] | None = None
) -> Dataset:
    """Return the data set that `spec` names (see the module's text), encoded by itself.

    `seed` decides splits and shards. `classes` is the federation's number of classes, where these
    data may lack some, and `class_names` their names, where the plan lists them. Raises UserError,
    in one line, for whatever cannot be used.
    """
    given = {"seed": seed, "classes": classes, "class_names": class_names}
    plan = Plan(n=2).model_copy(update=given | {"model": CUSTOM})
    return read_data(spec, plan, dealt=True).dataset(quiet=True).in_memory()


def infer_task(data: Sources | str, roles: TablePlan, device: str = "cpu") -> tuple[str, str]:
    """Return classification or regression for sources or a spec, and the reason in words.

    That is for commands without a plan file. Raises UserError.
    """
    sources = as_sources(data)
    spec = sources.texts.data or ""
    if spec.startswith("images:") or has_folders(sources.data):
        return "classification", "a folder a class"
    if roles.positive:
        return "classification", wording.flag("positive") + " makes two classes"
    _, request = reader_of(sources)
    # No base is loaded for this, and the label does not depend on the texts.
    options = {name: value for name, value in request.options.items() if name != "text"}
    roles = roles.model_copy(update={"text": ()})
    request = replace(request, options=options, roles=roles, targets="number")
    read = read_object if spec.startswith(HELD) else table_files
    is_own = sources.model is not None and not str(sources.texts.model).startswith(HUB)
    request = replace(request, model=CUSTOM, as_written=is_own, infers_task=True, device=device)
    return read_raw(read, request, quiet=True).task()
