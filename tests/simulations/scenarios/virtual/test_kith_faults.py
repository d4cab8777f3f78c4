"""kith with lost pulls and with churn, against its quiet run."""

from __future__ import annotations

from statistics import fmean
from typing import Any

import numpy as np
import pytest

from simulations.running.maker import ComputeOptions
from simulations.running.run import changed
from simulations.scenarios.run_scenario import make_federation
from simulations.scenarios.spec.scenario import Scenario
from simulations.scenarios.virtual.deferred_training import EngineLearning
from simulations.scenarios.virtual.gossip_federation import (
    GossipFederation,
    PendingExchange,
    VirtualPeer,
)
from tests.simulations.scenarios.virtual.test_drift import PLAN

CHURN = [
    {"round": 10 * minute + t, "do": what, "peers": [*range(4 * minute, 4 * minute + 4)]}
    for minute in range(4)
    for t, what in ((2, "kill"), (7, "restart"))
]
"""A tenth of the peers dies in every ten rounds, which take a minute, and returns after five."""


def accuracy(staleness: int | str, script: list[dict[str, Any]]) -> float:
    plan = changed(PLAN, {"n": 40, "rounds": 40, "network.staleness": staleness})
    scenario = Scenario.model_validate(
        {"plan": plan.model_dump(exclude_none=True), "peers": {"speed": 17}, "script": script}
    )
    with EngineLearning(scenario, ComputeOptions(), workers=0) as learning:
        rows = make_federation(scenario, learning, evaluate_every=40).run()
        last = [row.accuracy or 0.0 for row, _ in rows if row.t == 40]
    assert len(last) == plan.n
    return fmean(last)


@pytest.mark.release
@pytest.mark.parametrize("staleness", [0, 2, "async"])
def test_faults_cost_half_a_point_at_most(
    monkeypatch: pytest.MonkeyPatch, staleness: int | str
) -> None:
    quiet, churn = accuracy(staleness, []), accuracy(staleness, CHURN)
    serve, rng = GossipFederation._serve, np.random.default_rng(0)

    def lossy(self: GossipFederation, server: VirtualPeer, exchange: PendingExchange) -> None:
        if exchange.open and exchange.kind == "pull" and rng.random() < 0.1:
            self._give_up(exchange)
        else:
            serve(self, server, exchange)

    monkeypatch.setattr(GossipFederation, "_serve", lossy)
    lost = accuracy(staleness, [])
    print(f"staleness {staleness}: quiet {quiet:.2%}, churn {churn:.2%}, lost pulls {lost:.2%}")
    assert min(churn, lost) >= quiet - 0.005
