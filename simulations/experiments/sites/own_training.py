"""How each method trains a user's module.

With a blend, it has the settings of a fleet. Without one, the sites' loaders and sizes decide.
"""

from __future__ import annotations

from collections.abc import Mapping
from statistics import fmean, median
from typing import Any, Final

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import printable
from peer.data.dataset.dataset import Dataset
from peer.plan import MatchingPlan, Plan, TrainingPlan
from peer.plan.methods import TABLE_TRAINING
from peer.plan.module_settings import BATCH, CAUTIOUS, STEPS, module_training, module_weighting
from simulations.running.run import changed

TRAINING: Final = TABLE_TRAINING | {"batch": BATCH}
_UNEQUAL: Final = 4
"""[choice] A site is far larger than the others from so many times the median, if an epoch of it
also takes so many rounds."""
_CHANCE: Final = 0.01
"""[choice] The level of the test of whether the sites have other shares of the classes."""


def usual_steps(sizes: Mapping[str, int], batch: int = BATCH) -> int:
    """Return the steps of a round for sites of so many training samples."""
    return min(max(round(median(sizes.values()) / batch), STEPS[0]), STEPS[-1])


def usual_k(sites: int) -> int:
    """Return k: at most half of the others, so that there is something to choose."""
    return min(MatchingPlan().k, max(1, (sites - 1) // 2))


def with_training(plan: Plan, dataset: Dataset, changes: Mapping[str, Any]) -> Plan:
    """Return the plan with the settings that its method has for a network on loaders or arrays.
    The user's `changes` of dotted keys come last. Raises UserError."""
    counts = np.bincount(np.asarray(dataset.train_group), minlength=plan.n)
    sizes = {plan.name_of(index): int(counts[index]) for index in range(plan.n)}
    keys: dict[str, Any] = {
        "matching.k": MatchingPlan().k if plan.groups_by_gain else usual_k(plan.n),
        "matching.weighting": "uniform",
    }
    if plan.tailors_blend:
        training = module_training(changes)
        keys["matching.weighting"] = module_weighting(changes, by_sums=plan.by_sums)
    else:
        training = TRAINING | CAUTIOUS
        if "training.epochs" not in changes:
            keys["training.steps"] = usual_steps(sizes)
        if dataset.calling is not None:
            keys |= training_keys(dataset, sizes, plan, changes)
    plan = plan.model_copy(update={"training": TrainingPlan.model_validate(training)})
    own = {key: changes[key] for key in changes if key.startswith(("training.", "matching."))}
    return changed(changed(plan, keys), own)


def training_keys(
    dataset: Dataset, sizes: Mapping[str, int], plan: Plan, changes: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the dotted keys for a user's module under a plan that tailors nothing."""
    assert dataset.calling is not None
    # 1 is DataLoader's default, which says nothing of what its user wants.
    batch = dataset.batch_size if dataset.batch_size > 1 else BATCH
    if changes.get("privacy.noise"):  # DP-SGD draws its own batches, and large ones cost epsilon
        batch = BATCH
    keys: dict[str, Any] = {"training.batch": batch}
    has_own_loss = dataset.calling.has_step or dataset.calling.returns_loss
    if has_own_loss or not _class_shares_differ(dataset):
        keys["training.prior"] = False
    if changes.keys() & {"training.steps", "training.epochs"}:
        return keys
    steps = usual_steps(sizes, batch)
    largest = max(sizes, key=sizes.__getitem__)
    others = median(size for name, size in sizes.items() if name != largest)
    is_unequal = sizes[largest] >= _UNEQUAL * max(others, steps * batch)
    if not (is_unequal or dataset.calling.has_step):
        return keys | {"training.steps": steps}
    epochs = 1 if dataset.calling.has_step else round(STEPS[0] * batch / fmean(sizes.values()))
    keys |= {"training.steps": None, "training.epochs": max(1, epochs)}
    may_weigh = module_weighting(changes, by_sums=plan.by_sums) == "samples"
    if is_unequal and may_weigh and "matching.weighting" not in changes:
        keys["matching.weighting"] = "samples"
        warn_once(
            f"{printable(largest)} has {sizes[largest]:,} training samples, and the median of the "
            f"other sites is {others:,.0f}; so rounds go by training.epochs, and "
            'matching.weighting is "samples"'
        )
    return keys


def _class_shares_differ(dataset: Dataset) -> bool:
    """Tell whether a prior has anything to correct. Without one, `network()` is nearer to the whole
    model, and `local` is the very network that a site trains alone."""
    from scipy.stats import contingency  # it takes a second to load, and few trials need it

    if dataset.train_y.dtype.kind != "i":
        return False
    counts = contingency.crosstab(np.asarray(dataset.train_group), dataset.train_y).count
    return bool(contingency.chi2_contingency(counts).pvalue < _CHANCE)
