"""`load_dataset` turns a short text, a *spec*, into a `Dataset`.

A spec is a source's name, an argument after a colon where it takes one, and options after `#`:

    digits | fashion-mnist[:FOLDER] | mnist[:FOLDER] | cifar10[:FOLDER]
    npz:FILE[#standardise=yes] | module:function[#standardise=yes]
    [table:]FILES#label=COLUMN[&group=COLUMN&omit=COLUMNS&...], also as csv:, xlsx: and so on
    images:FOLDER[#size=N&colour=grey|rgb]
    text:FILE[#words=V&window=L&vocabulary=FILE&topic=N]
    ...#shard=i/n&test=FRACTION&version=1

`shard` keeps the i-th (from 0) of n shares of the training data; `test` is the share held out for
testing where the data have no test set of their own (0.2 if not given). `standardise` centres
and scales every feature, by one encoding for the whole federation. FILES are paths
and patterns (`site/*.csv`), COLUMNS names, with `|` between them; see `spec`. `version=1` reads
the data as release f270cb2 did; it and `version=2` (5db6c07) deal class-balanced test samples.
"""

from __future__ import annotations

from dataclasses import replace

from peer.catalog import CUSTOM
from peer.compat.sources import former_reader
from peer.data_plan import Encoding, Targets
from peer.learning.datasets.array_data import ArrayData
from peer.learning.datasets.classes import ClassPlan
from peer.learning.datasets.dataset import Dataset, Samples
from peer.learning.datasets.local_data import LocalData, Reading
from peer.learning.datasets.registry import parse_spec
from peer.learning.datasets.spec import flag, fraction, shard
from peer.learning.datasets.tabular.table_data import TableData
from peer.learning.learner import ModelCard
from peer.plan import Plan

__all__ = ["LocalData", "data_key", "load_dataset", "read_data"]


def read_data(
    spec: str,
    plan: Plan,
    targets: Targets = "classes",
    *,
    dealt: bool = False,
    index: int | None = None,
    card: ModelCard | None = None,
) -> LocalData:
    """Read the data that `spec` names, for a task that takes `targets`; see `Reading` for the rest.

    Raises UserError, in one line, for whatever cannot be used.
    """
    names = plan.class_names
    read, request = parse_spec(spec, ClassPlan(len(names) if names else plan.classes, names))
    options = request.options
    # A mistake in an option is told before a large file is read.
    fraction(options.get("test"))
    shard(options.get("shard"))
    flag(options, "standardise")
    planned = None if plan.encoding == Encoding() else plan.encoding
    encoding = planned if card is None else card.encoding
    request = replace(request, roles=plan.table, targets=targets, encoding=encoding)
    if card is not None and card.data_version is not None:
        request = replace(request, options={**options, "version": str(card.data_version)})
    if "version" in request.options:
        read = former_reader(read, request)
    found, reading = read(request), Reading(spec, request, plan, dealt, index, card)
    return ArrayData(found, reading) if isinstance(found, Samples) else TableData(found, reading)


def data_key(spec: str, plan: Plan, targets: Targets) -> tuple[object, ...]:
    """Return all that dealt data depend on: equal keys give equal data sets."""
    partition = plan.partition
    return (
        spec, targets, plan.seed, plan.classes, plan.class_names, plan.table, plan.encoding,
        plan.describes_data, plan.model == CUSTOM, plan.privacy.enabled,
        partition.kind == "sites", partition.kind == "natural", partition.names,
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
    plan = Plan(n=2, model=CUSTOM).model_copy(update=given)
    return read_data(spec, plan, dealt=True).dataset(quiet=True)
