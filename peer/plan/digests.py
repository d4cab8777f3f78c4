"""The identity of plans across releases.

The digest of a plan covers the keys of release 5db6c07, and a later key only where it differs from
its default. So a new key needs no entry here: the two lists are final.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Collection, Mapping
from typing import Any


def _dotted(top: str, **tables: str) -> frozenset[str]:
    nested = (f"{table}.{key}" for table, keys in tables.items() for key in keys.split())
    return frozenset((*top.split(), *tables, *nested))


_KEYS_1 = _dotted(
    "name n min_peers seed rounds method model model_digest data classes",
    matching="l k t1 tau alpha fade evidence sketch_buckets loss_samples weighting",
    partition="kind clusters skew concentration train_per_peer test_per_peer",
    central="clusters fraction redraws quorum",
    cfl="rule eps1 eps2 scale gamma contrast level level_both patience min_half permute",
    defence="gate gate_samples gate_ratio gate_margin clip rule byzantine radius steps",
    training="epochs batch lr lr_decay momentum weight_decay statistics",
    privacy="noise clip delta epsilon repeatable",
    network="staleness precision history request_timeout round_timeout probe_interval "
    "probe_timeout suspicion linger norm_limit ban_score",
)
_KEYS_2 = _KEYS_1 | _dotted(
    "class_names",
    matching="merge merge_rounds outer_momentum ema proximal",
    partition="sizes",
    defence="gate_share",
    network="quantisation",
)


def digest_of(table: Mapping[str, Any]) -> str:
    """Return 32 hex digits of a JSON object."""
    canonical = json.dumps(table, sort_keys=True, separators=(",", ":"))
    return hashlib.sha256(canonical.encode()).hexdigest()[:32]


def without_new_defaults(table: dict[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return a plan's `table` with the keys that 5db6c07 knows, and of the others those `given`."""
    return _only(table, _KEYS_2, given)


def _only(
    table: dict[str, Any], keys: Collection[str], given: Mapping[str, Any], prefix: str = ""
) -> dict[str, Any]:
    kept = {}
    for key, value in table.items():
        if prefix + key not in keys:
            if key in given:
                kept[key] = given[key]
        elif isinstance(value, dict):
            kept[key] = _only(value, keys, given.get(key, {}), f"{key}.")
        else:
            kept[key] = value
    return kept


def first_keys(table: dict[str, Any]) -> dict[str, Any]:
    """Return a plan's `table` with only the keys that release f270cb2 knows."""
    return _only(table, _KEYS_1, {})
