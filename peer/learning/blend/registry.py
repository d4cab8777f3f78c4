"""Chooses which candidates a site has. The rest of the blend does not ask what its data are.

Flat inputs get a linear model and trees, wherever they come from: the columns of a table, the
features of a pretrained model, or the vectors for a user's module. All other data have networks.
"""

from __future__ import annotations

from collections.abc import Callable

from peer.base.logs import warn_once
from peer.base.parts import part
from peer.data.dataset.calling import is_uncertain
from peer.data.dataset.dataset import Dataset, is_text
from peer.data.dataset.lazy_rows import unread
from peer.data.dataset.partition import PeerData
from peer.data.encoding.own import WIDEST
from peer.learning.blend.weighing.site_candidates import SiteCandidates
from peer.learning.training.tasks import CLASSIFICATION, REGRESSION, Task, output_count, task_of
from peer.plan import Plan
from peer.wording import option

WarnOfLimits = Callable[[Plan, int, int, int, bool], None]
"""Takes a site's inputs, outputs and training rows, and whether a pretrained model made them."""


def candidates_of(plan: Plan, data: PeerData, task: Task) -> type[SiteCandidates]:
    """Return the class of the candidates of a site with these data."""
    # A model that is only applied fits nothing, and estimators need all rows at once.
    if data.is_blank or unread(data.train_x) or is_uncertain(data.calling):
        return SiteCandidates
    return candidates_for(plan, data.shape, task, coded=data.coded or is_text(data.train_x))


def candidates_for(
    plan: Plan, shape: tuple[int, ...], task: Task, *, coded: bool
) -> type[SiteCandidates]:
    """Return that class for inputs of a `shape` in memory, which are numbers unless `coded`."""
    is_flat = len(shape) == 1 and shape[0] <= WIDEST
    if coded or not is_flat or task not in (CLASSIFICATION, REGRESSION):
        return SiteCandidates
    name = "candidates from sums" if plan.has_sums else "candidates with estimators"
    candidates: type[SiteCandidates] = part(name)
    return candidates


def tell_of_limits(plan: Plan, dataset: Dataset, rows: int, task: str) -> None:
    """Warn of the limits that cost a site of so many training `rows` some candidates. Only those
    are told who can do something about it: who have columns, or a pretrained model's features."""
    is_pretrained = dataset.base is not None
    has_features = bool(dataset.features) or (is_pretrained and not dataset.is_coded)
    if not (plan.blends and has_features and task in ("classification", "regression")):
        return
    inputs = dataset.shape[0]
    if inputs > WIDEST:
        models = (
            "linear model, trees or models from sums" if plan.has_sums else "linear model or trees"
        )
        remedy = "take a pretrained model with fewer features" if is_pretrained else fewer_columns()
        warn_once(
            f"the data have {inputs:,} inputs, over the limit of {WIDEST:,}, so the ensemble "
            f"has no {models}, only networks; " + remedy
        )
    elif plan.has_sums:
        warn_of_limits: WarnOfLimits = part("limits of sums")
        outputs = output_count(task_of(task), dataset.classes)
        warn_of_limits(plan, inputs, outputs, rows, is_pretrained)


def fewer_columns() -> str:
    """Return the advice for data that are too wide."""
    return "leave out columns, first those with many categories (" + option("omit", "COLUMN") + ")"
