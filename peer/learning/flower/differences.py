"""What peers under a plan do otherwise than an app's ServerApp, and the keys that mend it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from peer.base.flower_app import FlowerApp
from peer.errors import UserError
from peer.learning.flower.hints import BY_FLOWER, CHECK, NAME_A_RULE, NO_REPLIES, UNCHECKED
from peer.learning.flower.optimised import steps_after_mean
from peer.plan import DefencePlan, MatchingPlan, Plan
from peer.plan.methods import ALONE
from peer.plan.module_settings import REPLACED, app_weighting, mark_of_mean

if TYPE_CHECKING:
    from peer.learning.flower.server import ServerSide

FEW_PARTNERS = 2
"""[choice] The matching.k of a simulation without a plan, so that few peers can form groups."""
_OF_MODELS = ("aggregation", "weights")
_OF_EXCHANGE = (*_OF_MODELS, "stopping")
"""The kinds of loss that mean nothing to a peer which trains alone."""


def keys_like(server: ServerSide, stated: Mapping[str, Any], app: FlowerApp) -> dict[str, Any]:
    """Return the dotted keys by which a plan combines models as a ServerApp does, apart from those
    that the plan's author has `stated`. They record a check of the app's own code, too."""
    rule, is_equal = server.rule, server.lost.keys().isdisjoint(_OF_MODELS)
    keys: dict[str, Any] = {}
    can_be_robust = "defence.rule" not in stated and stated.get("share") != "sums"
    if rule.name != "mean" and can_be_robust and is_equal:
        keys = {"defence.rule": rule.name, "defence.byzantine": rule.byzantine}
        if (partners := rule.defence.needs - 1) > FEW_PARTNERS:
            keys["matching.k"] = max(partners, MatchingPlan().k)
    if not rule.weighted:
        keys["matching.weighting"] = "uniform"
    keys = {key: value for key, value in keys.items() if key not in stated}
    if server.is_compared and is_equal and stated.get("app_server") != REPLACED:
        configs_change = bool(server.instructions.changing_keys())
        keys["app_server"] = app.check_record(configs_change=configs_change)
    return {"matching.weighting": app_weighting(stated)} | keys | mark_of_mean(stated)


def check_aggregation(
    server: ServerSide, app: FlowerApp, keys: Mapping[str, Any], *, is_simulated: bool
) -> None:
    """Raise UserError unless a plan with these dotted `keys` is known to combine models as a
    ServerApp does, or names a rule in place of that."""
    rule, record = keys.get("defence.rule", "mean"), keys.get("app_server")
    if rule != "mean" or record == REPLACED or keys.get("method") == ALONE:
        return
    if differences := [server.lost[kind] for kind in _OF_MODELS if kind in server.lost]:
        raise UserError(f"{differences[0]}, and no peer would", f"{NAME_A_RULE}; or {BY_FLOWER}")
    records = [app.check_record(configs_change=own) for own in (False, True)]
    if not server.has_own_steps or server.is_compared or record in records:
        return
    if is_simulated:
        raise UserError(server.lost["unchecked"], f"{NAME_A_RULE}; or {BY_FLOWER}")
    lack = "no check of that" if record is None else "the check of other code or another run config"
    raise UserError(
        f"the app's ServerApp has code of its own, and the plan records {lack}",
        CHECK + f"; or {NAME_A_RULE}",
    )


def defence_in_bags(plan: Plan, server: ServerSide) -> DefencePlan:
    """Return how models are combined under a plan: by the app's robust rule, unless it names one.

    Where a bag is too small for a rule that the plan names instead, the median takes its place.
    Raises UserError if the app's own rule cannot be followed.
    """
    rule, defence = server.rule, plan.defence
    is_mixed_here = not plan.traits.is_central and plan.share != "sums"
    if plan.traits.is_alone or plan.app_server == REPLACED:
        return defence
    if rule.name != "mean" and not defence.is_robust:
        if not is_mixed_here:
            raise UserError(
                f"the app's {server.strategy} protects by the {rule.name}, and the plan would take "
                "the plain mean",
                f'take a plan with rule = "{rule.name}" under [defence], or one of auto',
            )
        defence = defence.model_copy(update={"rule": rule.name, "byzantine": rule.byzantine})
    if not is_mixed_here or plan.matching.k + 1 >= defence.needs:
        return defence
    if defence.rule == rule.name and "aggregation" not in server.lost:
        raise UserError(
            f"the {rule.name} of the app's {server.strategy} needs {defence.needs} models",
            f"give the plan matching.k = {defence.needs - 1}, or another defence.rule",
        )
    return defence.model_copy(update={"rule": "median"})


def lost_under(
    plan: Plan, server: ServerSide, defence: DefencePlan, app: FlowerApp
) -> dict[str, str]:
    """Return a sentence for each kind of thing that a ServerApp does, and that peers do not under
    a plan and a `defence`."""
    lost = dict(server.lost)
    if lost.get("unchecked") == UNCHECKED and plan.app_server is not None:
        if plan.app_server == app.check_record(configs_change=False):
            del lost["unchecked"]
        elif plan.app_server == app.check_record(configs_change=True):
            del lost["unchecked"]
            lost.setdefault("configs", f"the ServerApp changes its configs, and {NO_REPLIES}")
    if server.is_cut_short and server.rounds_seen < plan.last:
        lost["schedule"] = (
            f"peers keep the config of round {server.rounds_seen} in all later rounds"
        )
    if server.stops_early and not steps_after_mean(plan):
        lost["stopping"] = (
            f"the ServerApp has stopped after round {server.rounds} under its own strategy, and "
            "peers do not stop by their own results"
        )
    if plan.traits.is_alone:
        return {kind: text for kind, text in lost.items() if kind not in _OF_EXCHANGE}
    if (text := _other_rule(plan, server, defence)) is not None:
        lost.setdefault("aggregation", text)
    adaptive = [name for name in server.optimisers if name != "FedAvgM"]
    if adaptive and not steps_after_mean(plan):
        lost["optimiser"] = (
            f"each peer applies {adaptive[0]} to its own update before the mean, whereas the "
            "server applies it to the mean; only fedavg with a fixed end does that"
        )
    sampled, nodes = server.sampled
    share = plan.central.fraction if plan.traits.is_central else 1
    if sampled < nodes and round(share * nodes) != sampled:
        ours = "every peer trains" if share == 1 else f"{share:.0%} of the peers train"
        lost["sampling"] = (
            f"the ServerApp lets {sampled} of {nodes} nodes train in a round, and here {ours}; "
            "under a coordinator, the plan's central.fraction sets that"
        )
    return lost


def _other_rule(plan: Plan, server: ServerSide, defence: DefencePlan) -> str | None:
    """Say how the peers' rule for combining models differs from the ServerApp's, if it does."""
    rule = server.rule
    if defence.rule != rule.name:
        is_too_small = not plan.traits.is_central and defence.rule == "median" != plan.defence.rule
        reason = ", since matching.k is too small for that" if is_too_small else ""
        return f"the ServerApp takes the {rule.name}, and peers take the {defence.rule}{reason}"
    if rule.name != "mean":
        return None
    is_weighted = plan.matching.weighting == "samples"
    if is_weighted == rule.weighted or not plan.traits.reads("matching.weighting"):
        return None
    if rule.weighted:
        return (
            f"the plan counts all peers equally; to weigh them by {server.weight_key}, it needs "
            'matching.weighting = "samples"'
        )
    return (
        'the app counts all nodes equally; for that, the plan needs matching.weighting = "uniform"'
    )
