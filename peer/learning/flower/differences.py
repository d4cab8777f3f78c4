"""What peers under a plan do otherwise than an app's ServerApp, and the keys that mend it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from peer.errors import UserError
from peer.learning.flower.optimised import steps_after_mean
from peer.plan import DefencePlan, Plan
from peer.plan.module_settings import app_weighting

if TYPE_CHECKING:
    from peer.learning.flower.server import ServerSide

_OF_EXCHANGE = ("aggregation", "weights", "stopping")
"""The kinds of loss that mean nothing to a peer which trains alone."""


def keys_like(server: ServerSide, stated: Mapping[str, Any]) -> dict[str, Any]:
    """Return the dotted keys by which a plan combines models as a ServerApp does, apart from those
    that the plan's author has `stated`."""
    rule = server.rule
    keys: dict[str, Any] = {}
    can_be_robust = "defence.rule" not in stated and stated.get("share") != "sums"
    if rule.name != "mean" and can_be_robust:
        keys = {"defence.rule": rule.name, "defence.byzantine": rule.byzantine}
    if not rule.weighted:
        keys["matching.weighting"] = "uniform"
    keys = {key: value for key, value in keys.items() if key not in stated}
    return {"matching.weighting": app_weighting(stated)} | keys


def defence_in_bags(plan: Plan, server: ServerSide, *, is_simulated: bool) -> DefencePlan:
    """Return how models are combined under a plan. A device keeps its app's robust rule unless the
    plan has one, and a simulation's plan has the `keys_like` the app already.

    Where a bag is too small for a rule, the median takes its place. Raises UserError at a device
    whose app has a robust rule, if others take the plain mean for it.
    """
    rule, defence = server.rule, plan.defence
    is_mixed_here = not plan.traits.is_central and plan.share != "sums"
    lacks_protection = rule.name != "mean" and not (defence.is_robust or plan.traits.is_alone)
    if lacks_protection and not is_simulated:
        if not is_mixed_here:
            raise UserError(
                f"the app's {server.strategy} protects by the {rule.name}, and the plan would take "
                "the plain mean",
                f'take a plan with rule = "{rule.name}" under [defence], or one of panm-grad',
            )
        defence = defence.model_copy(update={"rule": rule.name, "byzantine": rule.byzantine})
    if is_mixed_here and plan.matching.k + 1 < defence.needs:
        return defence.model_copy(update={"rule": "median"})
    return defence


def lost_under(plan: Plan, server: ServerSide, defence: DefencePlan) -> dict[str, str]:
    """Return a sentence for each kind of thing that a ServerApp does, and that peers do not under
    a plan and a `defence`."""
    lost = dict(server.lost)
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
