"""Warns of the keys of a plan that are set and change nothing. It imports no torch or numpy.

Only a command or a call knows all plans that it compares, so each of them asks once.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from operator import attrgetter
from typing import Final, Literal

from peer.base.logs import warn_once
from peer.matching.registry import is_algorithm
from peer.plan import Plan
from peer.plan.adjustment import OF_OPTIMISER
from peer.plan.catalog import FLOWER
from peer.plan.fitted_keys import FOR_ADAMW, FOR_SGD
from peer.plan.methods import TABLE_TRAINING
from peer.plan.module_settings import module_training
from peer.plan.safety import EFFECTS, dotted_keys, set_keys

OwnCode = Literal["none", "step", "loop"]
"""What the user's code does in training: nothing, the step, or also all choices of batches."""

_WRITTEN_TRAINING: Final = (TABLE_TRAINING, module_training({}), FOR_ADAMW, FOR_SGD)
"""The values that panmesh writes into plans."""
_FITTED: Final = dotted_keys(training="steps batch tailor", matching="weighting", final="groups")
_LIKE_THE_APP: Final = dotted_keys(matching="weighting", defence="rule byzantine")
_BY_METHOD: Final = "with the method {method}"
_OF_UPDATES: Final = dotted_keys(matching="alpha fade evidence sketch_buckets naem")
_OF_COORDINATOR: Final = dotted_keys(
    matching="weighting loss_samples outer_momentum merge merge_rounds"
)
"""What may matter under a coordinator; the last three do to the model alone beside cfl."""


def warn_of_idle_keys(
    plans: Sequence[Plan],
    code: OwnCode = "none",
    *,
    given: Collection[str] | None = None,
    written: Sequence[Plan] = (),
    is_live: bool = False,
) -> None:
    """Warn, in a line for each cause, of the user's keys that have no effect in any of the `plans`.

    The dotted keys that the user has `given` are by default those that have neither their default
    value nor one that panmesh writes, as it has in the `written` plans. A node or a device that
    `is_live` says nothing of the keys of other methods: without them, its plan would be another.
    """
    idle_in_plans: dict[str, list[tuple[str | None, str]]] = defaultdict(list)
    for plan in plans:
        causes = idle_keys(plan, code)
        if is_live:
            causes = {key: cause for key, cause in causes.items() if cause != _BY_METHOD}
        for key in _users_keys(plan, code, written) if given is None else given:
            idle_in_plans[key].append((causes.get(key), plan.method))

    keys_by_text: dict[str, list[str]] = defaultdict(list)
    for key, findings in idle_in_plans.items():
        if all(cause for cause, _ in findings):
            texts = []
            for cause in dict.fromkeys(cause for cause, _ in findings):
                methods = dict.fromkeys(method for other, method in findings if other == cause)
                texts.append(str(cause).format(method=" or ".join(methods)))
            keys_by_text[", nor ".join(texts)].append(key)
    for text, keys in keys_by_text.items():
        warn_once(f"{', '.join(keys)} {'has' if len(keys) == 1 else 'have'} no effect {text}")


def idle_keys(plan: Plan, code: OwnCode = "none") -> dict[str, str]:
    """Return the dotted keys whose values do not matter to a plan, each with the first cause."""
    training, partition, defence, traits = plan.training, plan.partition, plan.defence, plan.traits
    of_optimiser = set(OF_OPTIMISER)
    if not traits.momentum_with_adamw:  # it still decides on the method's outer momentum
        of_optimiser.remove("training.optimiser")
    if code == "step":  # it still decides how long a model alone is trained
        of_optimiser.remove("training.cosine")
    # A blend tunes its candidates in longer rounds.
    has_one_step = training.steps == 1 and "steps" not in training.tailor and not plan.blends
    beyond_rounding = "beyond rounding " if training.optimiser != "sgd" else ""
    has_gate = plan.gated or traits.gate is not None or traits.validates
    may_have_sums = plan.has_sums or plan.by_sums or traits.is_alone or plan.privacy.enabled
    # Each row has whether a cause holds, its words, and the keys that it makes idle.
    table = (
        (
            traits.is_central,
            "under a coordinator, which has central.quantisation and no moving average",
            ["network.quantisation", "matching.ema"],
        ),
        (
            plan.method == "pfedgraph" and plan.model != FLOWER,
            "with pfedgraph, but with pfedgraph-panm",
            dotted_keys(matching="alpha fade"),
        ),
        (
            is_algorithm(plan.method),
            "with the algorithm {method}, whose mix can weigh by now.samples",
            ["matching.weighting"],
        ),
        (True, _BY_METHOD, [key for key in EFFECTS if not _may_be_read(key, plan)]),
        (code != "none", "beside training code of your own, which has its optimiser", of_optimiser),
        (
            code == "loop",
            "on training code of your own that chooses its batches itself",
            dotted_keys(training="steps epochs batch tailor"),
        ),
        (plan.model == FLOWER, "on a Flower app, which loads its data", ["training.hold_out"]),
        (plan.model == "sklearn-sgd", "on sklearn-sgd", ["training.momentum"]),
        (
            has_one_step and training.momentum > 0,
            f"{beyond_rounding}with training.steps = 1, since each round has a new optimiser",
            ["training.momentum"],
        ),
        (training.steps is not None, "beside training.steps", ["training.epochs"]),
        (training.optimiser == "sgd", 'with optimiser = "sgd"', ["training.eps"]),
        (plan.merge is None, "without matching.merge", ["matching.merge_rounds"]),
        (
            partition.kind == "sites",
            "on sites, which keep their samples",
            dotted_keys(partition="skew concentration classes_per_peer train_per_peer"),
        ),
        (
            partition.skew in ("none", "classes"),
            f'with skew = "{partition.skew}"',
            ["partition.concentration"],
        ),
        (partition.skew != "classes", 'without skew = "classes"', ["partition.classes_per_peer"]),
        (plan.cfl.rule != "paper", 'without cfl.rule = "paper"', ["cfl.gamma"]),
        (
            plan.cfl.rule == "paper",
            'with cfl.rule = "paper"',
            dotted_keys(cfl="contrast level level_both patience min_half"),
        ),
        (
            not has_gate,
            "without defence.gate",
            dotted_keys(defence="gate_samples gate_share gate_ratio gate_margin"),
        ),
        (
            defence.rule not in ("trimmed-mean", "krum", "multi-krum"),
            f'with defence.rule = "{defence.rule}"',
            ["defence.byzantine"],
        ),
        (
            defence.rule != "centred-clipping",
            f'with defence.rule = "{defence.rule}"',
            dotted_keys(defence="radius steps"),
        ),
        (
            plan.final.sums and not may_have_sums,
            "with final.blend = false or final.single_network",
            ["final.sums"],
        ),
        (
            not plan.has_sums or bool(plan.epsilon),
            "without models from sums, or with noise",
            ["final.groups"],
        ),
    )
    return {key: cause for holds, cause, keys in reversed(table) if holds for key in keys}


def _may_be_read(key: str, plan: Plan) -> bool:
    """Tell whether the plan's method reads a key, or anything that works beside the method."""
    traits = plan.traits
    among_peers = traits.family == "gossip"
    # Where there are no losses to go by, peers compare their updates instead.
    compares_updates = among_peers and (plan.model == FLOWER or plan.privacy.enabled)
    read_anyway = {
        **dict.fromkeys(_OF_UPDATES, compares_updates),
        "matching.loss_samples": plan.blends or plan.gated,
        "matching.l": among_peers,  # a peer that is behind catches up by this and the next
        "matching.t1": among_peers and plan.pace > 0,
        "central.quorum": traits.is_central,
    }
    if traits.is_central and key.startswith("matching.") and key not in _OF_COORDINATOR:
        return False  # the traits of cfl name no keys, and its digests depend on that
    return traits.reads(key) or read_anyway.get(key, False)


def _users_keys(plan: Plan, code: OwnCode, written: Sequence[Plan]) -> list[str]:
    keys = [*set_keys(plan)]
    # The default is a momentum too, so only 0 says that none is wanted.
    if plan.training.steps == 1 and code == "none":
        keys = [key for key in keys if key != "training.momentum"]
        keys += ["training.momentum"] if plan.training.momentum else []
    if code != "loop":  # the learner tells of edits, and knows more of them
        keys = [key for key in keys if key not in plan.adjusted_keys]
    return [key for key in keys if not _is_written(key, plan, written)]


def _is_written(key: str, plan: Plan, written: Sequence[Plan]) -> bool:
    """Tell whether it may have been panmesh that gave a key its value."""
    value = attrgetter(key)(plan)
    if any(value == attrgetter(key)(other) and key in set_keys(other) for other in written):
        return True
    if plan.model == FLOWER and key in _LIKE_THE_APP:
        return True
    name = key.removeprefix("training.")
    is_usual = any(value == training.get(name) for training in _WRITTEN_TRAINING)
    return (plan.adaptive or plan.tailored) and (is_usual or key in _FITTED)
