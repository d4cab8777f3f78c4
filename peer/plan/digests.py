"""The hash by which a plan is known.

Stores and signed member lists hold digests, so what is hashed of a plan must never change. A digest
covers the core keys always, and any other key only where it differs from its default. So a new key
needs no entry here.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from typing import Any, Final

from peer.plan.tables.training import TrainingPlan


def _dotted(top: str, **tables: str) -> frozenset[str]:
    nested = (f"{table}.{key}" for table, keys in tables.items() for key in keys.split())
    return frozenset((*top.split(), *tables, *nested))


_CORE_KEYS: Final = _dotted(
    "name n min_peers seed rounds method model model_digest data classes class_names",
    matching="l k t1 tau alpha fade evidence sketch_buckets loss_samples weighting merge "
    "merge_rounds outer_momentum ema proximal",
    partition="kind clusters sizes skew concentration train_per_peer test_per_peer",
    central="clusters fraction redraws quorum",
    cfl="rule eps1 eps2 scale gamma contrast level level_both patience min_half permute",
    defence="gate gate_samples gate_share gate_ratio gate_margin clip rule byzantine radius steps",
    training="epochs batch lr lr_decay momentum weight_decay statistics",
    privacy="noise clip delta epsilon repeatable",
    network="staleness precision quantisation history request_timeout round_timeout "
    "probe_interval probe_timeout suspicion linger norm_limit ban_score",
)


def digest_of(table: Mapping[str, Any]) -> str:
    """Return 32 hex digits of a JSON object."""
    canonical = json.dumps(table, sort_keys=True, separators=(",", ":"))
    return hashlib.sha256(canonical.encode()).hexdigest()[:32]


def core_and_given(
    table: dict[str, Any], given: Mapping[str, Any], prefix: str = ""
) -> dict[str, Any]:
    """Return a plan's `table` with the core keys, and of the others those that are `given`."""
    kept: dict[str, Any] = {}
    for key, value in table.items():
        if prefix + key not in _CORE_KEYS:
            if key in given:
                kept[key] = given[key]
        elif isinstance(value, dict):
            kept[key] = core_and_given(value, given.get(key, {}), f"{key}.")
        else:
            kept[key] = value
    return kept


def hashed_training(written: Mapping[str, Any], training: TrainingPlan) -> dict[str, Any]:
    """Return the `written` keys of [training] as they are hashed: with the values that the fitted
    keys start from, and the list of those keys."""
    table: dict[str, Any] = {**written, **{key: getattr(training, key) for key in training.tailor}}
    table["tailor"] = [*training.tailor] or None
    return {key: value for key, value in table.items() if value is not None}
