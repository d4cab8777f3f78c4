"""How verdicts read, and how they are counted."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.metrics.rows import MetricRow, TopologyRow
from peer.metrics.verdict import Verdict
from peer.metrics.verdict_figures import PeerVerdict, verdict_in
from peer.metrics.verdict_text import OWN_ONLY, cells, lines
from peer.plan import Plan
from peer.storage.run_directory import SUMMARY, read_json
from tests.support.site_runs import site_plan, site_run
from tests.support.verdict_runs import VERDICTS, verdict_run


@pytest.mark.parametrize(
    ("federated", "interval", "expected"),
    [
        (0.842, (0.01, 0.074), ("gain", "4.2 points better", "1.0 to 7.4 better")),
        (0.758, (-0.074, -0.01), ("loss", "4.2 points worse", "1.0 to 7.4 worse")),
        (0.81, (-0.02, 0.04), ("cannot tell (the", "1.0 points better", "2.0 worse to 4.0 better")),
        (0.8, (0, 0.04), ("cannot tell (the", "no difference", "0 to 4.0 better")),
        (0.9, None, ("cannot tell (too few", "10.0 points better", "-")),
    ],
)
def test_shares_differ_by_points(
    federated: float, interval: tuple[float, float] | None, expected: tuple[str, str, str]
) -> None:
    verdict = Verdict(
        rows=9, federated=federated, alone=0.8, alone_model="linear", interval=interval
    )
    said = cells(Plan(n=4), PeerVerdict(0, verdict, ()))
    assert said["outcome"].startswith(expected[0])
    assert (said["difference"], said["interval"]) == expected[1:]


def test_models_from_sums_get_their_credit() -> None:
    blends = {"common-trees": 0.8, "linear": 0.2}, {"personal-trees": 0.4, "federated": 0.6}
    scores = {"rows": 9, "federated": 0.9, "alone": 0.8, "alone_model": "blend"}
    told = [PeerVerdict(i, Verdict(**scores, parts=own), (1 - i,)) for i, own in enumerate(blends)]
    first, second, counts = lines(Plan(n=4), told)
    assert first.endswith("learned with all, by common models")
    assert "all, by" not in second
    assert "The common models have 60 % of the weight" in counts


def test_a_smaller_error_is_better() -> None:
    assert lines(site_plan(), [PeerVerdict(0, VERDICTS[0], (2, 3))]) == [
        "Verdict of peer 0 (Old Town): gain",
        "  with the federation  RMSE 25,000",
        "  best model alone     RMSE 27,000 (trees)",
        "  difference           2,000 better",
        "  95 % interval        1,000 to 3,000 better",
        "  test rows            120",
        "  learned with         [/red] $x^$, 北京 [2J",
        "  exported             75 % federated, 25 % own trees",
    ]


def test_several_verdicts_have_a_line_each_and_one_of_counts() -> None:
    *told, remedy = lines(site_plan(), [PeerVerdict(i, own, ()) for i, own in enumerate(VERDICTS)])
    assert "worse than training alone at 1 of 5 sites" in remedy
    assert "loss; RMSE 29,000 with the federation, 27,000 (trees) alone: 2,000 worse" in told[1]
    assert [OWN_ONLY in line for line in told] == [False, False, True, False, False, True]
    assert told[5].startswith(
        "Verdict: gain at 1 of 5 peers, loss at 1, no gain at 1, cannot tell at 2 (2 with too few "
        "test rows). The mean RMSE is 26,000 with the federation, and 27,000 alone"
    )
    assert lines(site_plan(), []) == []


@pytest.mark.parametrize(
    ("method", "size", "choice", "expected"),
    [
        ("panm-grad", 7, {"bag": [*range(1, 8)]}, "peers 1, 2, 3, 4 and 3 more"),
        ("panm-grad", 5, {"bag": [-1, 0, 2, 2, 99], "neighbours": [3]}, "peer 2"),
        ("random", 0, {"neighbours": [5, 3]}, "peers 3, 5"),
        ("local", 0, {}, "nobody"),
        ("ifca", 0, {"neighbours": [3]}, "nobody"),
        ("fedavg", 7, {}, "7 peers"),
        ("random", 0, None, "peers that are not known here"),
    ],
)
def test_whom_a_peer_learned_with(
    method: str, size: int, choice: dict[str, list[int]] | None, expected: str
) -> None:
    plan, place = Plan(n=8, method=method), {"t": 1, "index": 0}
    row = MetricRow(**place, bag_size=size, verdict=VERDICTS[0])
    told = verdict_in(plan, row, None if choice is None else TopologyRow(**place, **choice))
    assert told is not None
    assert cells(plan, told)["partners"] == expected


def test_a_summary_counts_honest_peers_if_there_are_verdicts(tmp_path: Path) -> None:
    summary = read_json(verdict_run(tmp_path / "a", site_plan(), attackers=[1]) / SUMMARY)
    assert summary["verdicts"] == {
        "peers": 4, "gain": 1, "loss": 0, "unclear": 1, "too_few_rows": 2, "own_only": 1,
        "federated_mean": 25_000, "alone_mean": 27_000, "federation": None, "warned": 0,
        "no_gain": 1,
    }  # fmt: skip
    assert "verdicts" not in read_json(site_run(tmp_path / "b", site_plan()) / SUMMARY)
