"""Plans, as earlier releases wrote them into states, member lists and run directories."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import MutableMapping
from typing import Any, Final

import tomli_w

from peer.base.files.formats import PLAN
from peer.base.files.user_files import parse_toml

_ADJUSTMENT: Final = re.compile(
    r"^# The plan ([0-9a-f]{32}) (was founded with|is adjusted to) (\{.*\})\r?$\n?", re.MULTILINE
)
"""Up to 0.8.0, a file had its founding values in this comment, and a message those in use."""
_ADJUSTABLE_TABLES: Final = ("training", "network", "central")

_MARK: Final = re.compile(rf"^# {PLAN.key} \d+ \({PLAN.name}\)", re.MULTILINE)
_HEADER: Final = re.compile(
    r"^# (The plan of this federation\.|Each device fits the keys under tailor|Serve it: )",
    re.MULTILINE,
)
"""Comments of `bootstrap init` and of a simulation on sites."""
_ADVICE_ON_TAILOR: Final = re.compile(
    r"^# Each device fits the keys under tailor .*\n# as it stands here, .*\n", re.MULTILINE
)
_ADVICE_ON_AUTO: Final = (
    '# Each device fits the keys that are "auto". A number is used as it stands.\n'
)
_DEFAULTS: Final = {"lr": 0.05, "steps": None, "batch": 50, "prior": None}
"""Those of the keys that `tailor` could list, in the order in which panmesh listed them."""
_PLAIN_AUTO: Final = {"steps": 12, "batch": 32, "prior": None}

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
    """Return the TOML of a stored plan in today's format, with its comments and its digest.

    A plan that a user has written is returned as it is, and so is a text that is no TOML.
    """
    adjustment = _ADJUSTMENT.search(text)
    if adjustment is None and ("tailor" not in text or _MARK.search(text)):
        return text
    try:
        keys = parse_toml(text)
    except ValueError:
        return text
    is_stored = adjustment or _HEADER.search(text) or _is_dump(keys)
    if not (adjustment or (is_stored and _lists_fitted_keys(keys.get("training")))):
        return text
    return _from_format_1(text, keys, adjustment)


def convert_keys(keys: dict[str, Any]) -> None:
    """Convert the tables of a plan that stands in a stored scenario, in place."""
    if _is_dump(keys):
        _write_auto(keys["training"])


def _is_dump(keys: dict[str, Any]) -> bool:
    """Tell whether a plan spells out all its keys, as the stored ones do and no user does."""
    return all(isinstance(keys.get(name), dict) for name in _FIRST_TABLES) and all(
        key in keys[name] for name, key in (("cfl", "level_both"), ("network", "ban_score"))
    )


def _from_format_1(text: str, keys: dict[str, Any], adjustment: re.Match[str] | None) -> str:
    import tomlkit  # it keeps an operator's comments, and no other start needs it

    text = _ADVICE_ON_TAILOR.sub(_ADVICE_ON_AUTO, _ADJUSTMENT.sub("", text))
    document = tomlkit.parse(text)
    founding = {}
    if adjustment is not None and (commented := _commented_tables(keys, adjustment[3])):
        if adjustment[2] == "is adjusted to":
            document.update(commented)
            commented = {name: keys.get(name, {}) for name in commented}
        _write_auto(commented.get("training"))
        founding = {"founding": {"digest": adjustment[1], **commented}}
    _write_auto(document.get("training"))
    ending = "\n" + tomli_w.dumps(founding) if founding else ""
    return PLAN.comment + tomlkit.dumps(document) + ending


def _commented_tables(keys: dict[str, Any], comment: str) -> dict[str, dict[str, Any]]:
    """Return the tables that differ with the comment's dotted keys; none if it is damaged."""
    tables: dict[str, dict[str, Any]] = {}
    try:
        for dotted, value in json.loads(comment).items():
            name, _, key = dotted.partition(".")
            if name not in _ADJUSTABLE_TABLES:
                return {}
            table = tables.setdefault(name, dict(keys.get(name, {})))
            table[key] = value
            if value is None:
                del table[key]
        tomli_w.dumps(tables)
    except (ValueError, TypeError, RecursionError):
        return {}
    return tables


def _lists_fitted_keys(training: object) -> bool:
    """Tell whether a [training] table says by `tailor` alone which keys are fitted."""
    if not isinstance(training, MutableMapping):
        return False
    has_auto = any(isinstance(training.get(key), str) for key in _DEFAULTS)
    listed = training.get("tailor")
    return isinstance(listed, list) and bool(listed) and not has_auto


def _write_auto(training: Any) -> None:
    """Write "auto" into a stored [training] table for the keys that `tailor` listed."""
    if not _lists_fitted_keys(training):
        return
    is_adamw = training.get("optimiser") == "adamw"
    listed = list(training["tailor"])
    has_other_order = listed != [key for key in _DEFAULTS if key in listed]
    if has_other_order or ("steps" in listed and "steps" not in training):
        return  # the digest needs this very list
    usual = _PLAIN_AUTO | {"lr": 0.02 if is_adamw else 0.003}
    for key in listed:
        start = training.get(key, _DEFAULTS[key])
        training[key] = "auto" if start == usual[key] else f"auto from {start}".lower()
    del training["tailor"]
