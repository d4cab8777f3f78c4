"""Chooses which candidates a site has. The rest of the blend does not ask what its data are.

Flat inputs get a linear model and trees, wherever they come from: the columns of a table, the
features of a pretrained model, or the vectors for a user's module. All other data have networks.
"""

from __future__ import annotations

from peer.base.parts import part
from peer.data.dataset.dataset import Dataset, is_text
from peer.data.dataset.lazy_rows import unread
from peer.data.dataset.partition import PeerData
from peer.data.encoding.own import WIDEST
from peer.learning.blend.weighing.site_candidates import SiteCandidates
from peer.learning.training.tasks import CLASSIFICATION, REGRESSION, Task, output_count, task_of
from peer.plan import Plan


def candidates_of(plan: Plan, data: PeerData, task: Task) -> type[SiteCandidates]:
    """Return the class of the candidates of a site with these data."""
    # A model that is only applied fits nothing, and estimators need all rows at once.
    if data.is_blank or unread(data.train_x):
        return SiteCandidates
    return candidates_for(plan, data.shape, task, coded=data.coded or is_text(data.train_x))


def candidates_for(
    plan: Plan, shape: tuple[int, ...], task: Task, *, coded: bool
) -> type[SiteCandidates]:
    """Return that class for inputs of a `shape` in memory, which are numbers unless `coded`."""
    is_flat = len(shape) == 1 and shape[0] <= WIDEST
    if is_flat and not coded and task in (CLASSIFICATION, REGRESSION):
        return _with_estimators(plan)
    return SiteCandidates


def tell_of_limits(plan: Plan, dataset: Dataset, rows: int, task: str) -> None:
    """Warn of the limits that cost a site of so many training `rows` some candidates. Only those
    are told who can do something about it: who have columns, or a pretrained model's features."""
    is_pretrained = dataset.base is not None
    has_features = bool(dataset.features) or (is_pretrained and not dataset.is_coded)
    if plan.blends and has_features and task in ("classification", "regression"):
        outputs = output_count(task_of(task), dataset.classes)
        candidates = _with_estimators(plan)
        candidates.warn_of_limits(plan, dataset.shape[0], outputs, rows, pretrained=is_pretrained)


def _with_estimators(plan: Plan) -> type[SiteCandidates]:
    name = "candidates from sums" if plan.has_sums else "candidates with estimators"
    candidates: type[SiteCandidates] = part(name)
    return candidates
