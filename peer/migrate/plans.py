"""Plans, as earlier releases wrote them into states, member lists and run directories."""

from __future__ import annotations

import hashlib
import json
from typing import Any, Final

_FIRST_KEYS: Final = "name n min_peers seed rounds method model model_digest data classes"
_FIRST_TABLES: Final = {
    "matching": "l k t1 tau alpha fade evidence sketch_buckets loss_samples weighting",
    "partition": "kind clusters skew concentration train_per_peer test_per_peer",
    "central": "clusters fraction redraws quorum",
    "cfl": "rule eps1 eps2 scale gamma contrast level level_both patience min_half permute",
    "defence": "gate gate_samples gate_ratio gate_margin clip rule byzantine radius steps",
    "training": "epochs batch lr lr_decay momentum weight_decay statistics",
    "privacy": "noise clip delta epsilon repeatable",
    "network": "staleness precision history request_timeout round_timeout probe_interval "
    "probe_timeout suspicion linger norm_limit ban_score",
}
"""All that a plan of release f270cb2 had."""


def first_digests(plan: Any) -> tuple[str, ...]:
    """Return the digest that release f270cb2 gave a `Plan`; none if it had no such plan.

    Its stores hold that digest without the plan's text, so this step has to ask today's plan.
    """
    explicit = plan.founding.model_copy(update={"defence": plan.defence_in_use})
    values = explicit.model_dump(mode="json")
    table = {key: values[key] for key in _FIRST_KEYS.split()}
    for name, keys in _FIRST_TABLES.items():
        table[name] = {key: values[name][key] for key in keys.split()}
    try:
        is_same = plan.model_validate(table).digest == plan.digest
    except ValueError:  # a value that needs a later key
        is_same = False
    canonical = json.dumps(table, sort_keys=True, separators=(",", ":"))
    return (hashlib.sha256(canonical.encode()).hexdigest()[:32],) if is_same else ()


def converted(text: str) -> str:
    """Return the TOML of a stored plan in today's format."""
    return text
