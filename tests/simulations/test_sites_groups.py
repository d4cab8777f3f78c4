"""`simulate sites` asks for groups, and says what was found."""

from pathlib import Path
from typing import Any

import pytest

from peer.plan.tables.data import TablePlan
from simulations.experiments.sites.planning import plan_sites


@pytest.mark.parametrize(
    ("method", "changes", "has_key"),
    [
        ("auto", {}, True),
        ("auto", {"share": "sums"}, True),
        ("fedavg", {"final.sums": True}, True),
        ("fedavg", {}, False),
        ("auto", {"final.sums": False}, False),
        ("auto", {"final.groups": False}, False),
        ("auto", {"share": "sums", "epsilon": 1.0}, False),
    ],
)
def test_only_plans_that_can_find_groups_get_the_key(
    tmp_path: Path, method: str, changes: dict[str, Any], has_key: bool
) -> None:
    table = tmp_path / "all.csv"
    table.write_text("site,x,y\n" + "".join(f"s{i % 3},{i % 17},{i % 23}\n" for i in range(150)))
    roles = TablePlan(label="y", group="site")
    planned = plan_sites(f"table:{table}", roles, "regression", [method], changes)
    assert planned.plan.final.groups == has_key
