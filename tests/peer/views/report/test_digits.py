"""Numbers keep the digits that tell them apart."""

from __future__ import annotations

import base64

from peer.views.report.digits import number, odds, points
from peer.views.report.figures import figure


def test_a_number_shows_a_tenth_of_its_spread() -> None:
    assert number(1_700_000_012.3, 20) == "1,700,000,012"
    assert number(7.40312, 0.004) == "7.4031"
    assert number(1234.5678, 0.05) == "1,234.568"
    assert [number(own) for own in (0, 0.012345, 54.321, -4321.2)] == [
        "0",
        "0.0123",
        "54.3",
        "-4,321",
    ]


def test_nearly_all_is_not_all() -> None:
    assert [points(own) for own in (0, 0.002, 0.456, 0.997, 1)] == ["0", "0.2", "46", "99.7", "100"]


def test_an_extreme_odds_ratio_has_no_digits() -> None:
    assert [odds(own) for own in (1e-6, 1.1, 3e11)] == ["under 0.001", "1.10", "over 1,000"]


def test_a_chart_writes_large_ticks_in_full() -> None:
    chart = figure(lambda axes: axes.plot([1.7e9, 1.7e9 + 40], [0, 1]), "x", "y")
    assert b"1700000020" in base64.b64decode(chart["src"].partition(",")[2])
