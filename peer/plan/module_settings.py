"""The settings of new plans for a user's module, for a trial and for a fleet alike.

They depend on neither the module nor the data, which a bootstrap node never sees. Each peer fits
the keys that are "auto" to its own; see `peer.learning.training.tailoring`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from peer.plan.fitted_keys import BATCH, FITTABLE, FITTED, FOR_ADAMW, FOR_SGD, STEPS
from peer.plan.methods import ALONE, traits_of

ROUNDS: Final = 30
BASELINE: Final = "fedavg"
"""It means one network for all, so it has no ending unless the plan asks for one."""
MODULE_QUANTISATION: Final = 2.0
"""[choice] That of `auto` and of a coordinator for a user's module. Both have error feedback."""
REPLACED: Final = "replaced"
"""The `app_server` of a plan whose author has named the mean in place of an app's aggregation."""


def share_of_small_site(samples: int) -> float:
    """Return the share, at most 1, that a site with so many training `samples` gets of the remedies
    for having few. Like a Bayesian prior, they count for less with every further sample."""
    few = STEPS[0] * BATCH
    return few / max(few, samples)


def module_training(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the [training] of a network, under every method. What the user has `given`, by dotted
    keys, will replace these values, and no peer is to change it."""
    named = {key.removeprefix("training.") for key, value in given.items() if value is not None}
    training: dict[str, Any] = {"optimiser": "adamw", "steps": STEPS[0], "batch": BATCH}
    if "epochs" in named:
        named.add("steps")
        del training["steps"]
    if given.get("privacy.noise"):  # its epsilon holds only if all peers train alike
        return training | FOR_SGD
    if given.get("training.optimiser") == "sgd":
        named |= {*FOR_SGD}
        training |= FOR_SGD
    else:
        training |= FOR_ADAMW
    if "lr" not in named:
        training["optimiser"] = given.get("training.optimiser") or FITTED
    training["cosine"] = "lr_decay" not in named
    return training | {key: FITTED for key in FITTABLE if key not in named}


def has_ending(method: str) -> bool:
    """Tell whether a method ends with the blend of `auto` in a new plan for a user's module."""
    return method not in (BASELINE, ALONE)


def module_rounding(method: str, given: Mapping[str, Any]) -> dict[str, float]:
    """Return the dotted key by which a coordinator and its peers send only changes, as `auto` does;
    none for other methods, or where a `given` precision rounds the models already."""
    is_exact = given.get("network.precision") in (None, "float32")
    has_coordinator = traits_of(method).is_central and given.get("share") != "sums"
    return {"central.quantisation": MODULE_QUANTISATION} if has_coordinator and is_exact else {}


def module_weighting(given: Mapping[str, Any], *, by_sums: bool) -> str:
    """Return matching.weighting. A defence counts all models equally, and in a weighted sum a large
    site's network would hardly be hidden."""
    is_protected = by_sums or any(key.startswith(("defence.", "privacy.")) for key in given)
    return "uniform" if is_protected else "samples"


def app_weighting(given: Mapping[str, Any]) -> str:
    """Return matching.weighting for a Flower app, whose plan has these dotted keys. It is by
    `num-examples`, as in Flower, except for the reasons of `module_weighting`."""
    is_protected = given.get("share") == "sums" or given.get("defence.rule", "mean") != "mean"
    return str(given.get("matching.weighting", "uniform" if is_protected else "samples"))


def mark_of_mean(given: Mapping[str, Any]) -> dict[str, str]:
    """Return the key that records that these dotted keys name the mean for a Flower app.

    Plans travel with all their keys spelled out, and there the mean is nobody's choice.
    """
    is_named = given.get("defence.rule") == "mean" and "defence.steps" not in given
    return {"app_server": REPLACED} if is_named else {}
