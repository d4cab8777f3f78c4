"""What each key of a plan can do to a site's privacy, and which values a floor accepts.

A floor accepts only what is known to be safe. A key that is not classified here must have its
default, and a test fails until somebody has classified it.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum
from typing import Final

from peer.errors import UserError
from peer.plan.plan import Plan
from peer.plan.tables.common import PlanTable
from peer.plan.tables.data import TablePlan
from peer.plan.tables.training import LEAST_IN_ROUND
from peer.wording import Phrase, flag, option


class Effect(Enum):
    """What a key decides, and thereby what keeps it safe."""

    NONE = "who meets when, and what is made of values that have left already or never do"
    LEVEL = "what leaves and with how much noise; a floor compares it with its own level"
    COLUMNS = "which columns are used, and whose names leave; the owner must agree to them"
    GROUPS = "whether members learn which sites are alike; the owner must agree to that"
    ROWS = "which rows count; `check_rows` accepts only some values"
    LEARNING = "what is computed of the rows; that is masked, and under noise clipped"


def dotted_keys(top: str = "", **tables: str) -> list[str]:
    """Return the dotted names of keys, which are given table by table with spaces between."""
    nested = (f"{table}.{key}" for table, keys in tables.items() for key in keys.split())
    return [*top.split(), *nested]


_KEYS_BY_EFFECT: Final = {
    Effect.NONE: dotted_keys(
        "name n min_peers seed rounds until pace renew rolling devices generation model_digest "
        "module app_server",
        task="metric direction",
        matching="l k t1 tau alpha fade evidence sketch_buckets merge merge_rounds outer_momentum "
        "ema naem",
        # A device with its own data reads these only under the kinds that `check_rows` refuses.
        partition="clusters sizes assignment skew concentration classes_per_peer train_per_peer "
        "test_per_peer",
        central="clusters fraction redraws quorum quantisation",
        cfl="rule eps1 eps2 scale gamma contrast level level_both patience min_half permute",
        final="with_state",
        defence="clip rule byzantine radius steps",
        network="staleness precision quantisation history request_timeout round_timeout "
        "probe_interval probe_timeout suspicion linger norm_limit ban_score",
    ),
    Effect.LEVEL: dotted_keys(
        "share epsilon", privacy="noise clip delta epsilon repeatable", training="buffers"
    ),
    Effect.GROUPS: dotted_keys(final="groups"),
    Effect.COLUMNS: dotted_keys(
        "start data classes class_names",
        task="kind infer",
        table="label text omit keep categorical positive group subject split_column",
        encoding="columns clip classes target log_target double",
        partition="names",
    ),
    Effect.ROWS: dotted_keys(
        table="split_by_time test_from test train_rows",
        partition="kind",
        training="steps batch tailor",
    ),
    # Every device refuses the values of these that DP-SGD does not cover: see `check_privacy`.
    Effect.LEARNING: dotted_keys(
        "method model adaptive tailored",
        task="class_weights",
        pretrained="revision max_tokens image_size",
        lora="rank alpha targets",
        matching="loss_samples weighting proximal",
        defence="gate gate_samples gate_share gate_ratio gate_margin",
        training="optimiser epochs lr lr_decay momentum weight_decay statistics personal prior "
        "fine_tune eps cosine hold_out",
        final="blend sums single_network verdict",
    ),
}
EFFECTS: Final = {key: effect for effect, keys in _KEYS_BY_EFFECT.items() for key in keys}
"""The effect of every key, by its dotted name."""

GROUPS_REVEAL: Final = "the members learn who is in which group, and each group's totals"
"""What owners and operators are told of a plan that finds groups."""

MOST_TESTED: Final = 0.5
"""[choice] The largest share of its rows that a plan may keep out of a site's sums."""


def set_keys(table: PlanTable, prefix: str = "") -> Iterator[str]:
    """Yield the dotted names of the keys that differ from their defaults."""
    for name, field in type(table).model_fields.items():
        if isinstance(field.default, PlanTable):
            yield from set_keys(getattr(table, name), f"{prefix}{name}.")
        elif getattr(table, name) != field.default:
            yield prefix + name


def check_classified(plan: Plan) -> None:
    """Raise UserError if the plan sets a key whose effect is not known."""
    for key in set_keys(plan):
        if key not in EFFECTS:
            raise _unsafe(key, "is not known to be safe")


def check_rows(plan: Plan) -> None:
    """Raise UserError unless the plan makes its sums of most of a site's own rows, each once."""
    table, training = plan.table, plan.training
    if plan.partition.kind not in ("none", "sites"):
        raise _unsafe("partition.kind", "deals or alters this site's rows")
    if table.train_rows is not None:
        raise _unsafe("table.train_rows", "picks some of this site's rows")
    if (error := dependent_draw(plan, table)) is not None:
        raise error
    if plan.has_noise:  # which hides a row among any number of others
        return
    if table.test is not None and table.test > MOST_TESTED:
        raise _unsafe("table.test", "leaves under half of this site's rows in the sums")
    if training.may_take_few_rows:
        raise _unsafe("training.steps", f"trains on under {LEAST_IN_ROUND} rows in a round")


def _unsafe(key: str, what: str) -> UserError:
    return UserError(
        f"the plan's {key} {what}, so this device's floor refuses it",
        f"ask the operator for a plan without {key}",
    )


def dependent_draw(plan: Plan, roles: TablePlan) -> UserError | None:
    """Return the refusal of a plan with noise in which one row decides whether others are trained
    on; None of any other. `roles` are the plan's, or those with a device's own options."""
    if not plan.has_noise:
        return None
    if plan.partition.kind == "natural":
        key = 'partition.kind = "natural"'
        hint: str = Phrase(
            "leave it out; in a simulation where all peers read one file, give them ",
            flag("dealt", True),
        )
    elif roles.train_rows is not None:
        key = "train_rows"
        hint = "leave it out, so that all training rows count"
    elif roles.split_by_time and not roles.test_from:
        key = "split_by_time alone"
        hint = (
            'say when the test rows begin: test_from = "2025-01-01" in the plan\'s [table], '
            "or "
            + option("test_from", "2025-01-01")
            + " beside a device's own "
            + option("split_by_time")
        )
    else:
        return None
    return UserError(
        f"with {key}, one row decides which others are trained on, and epsilon does not hold", hint
    )
