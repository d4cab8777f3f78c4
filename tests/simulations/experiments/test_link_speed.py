"""The benchmark of slow links: its wires, its figures, and its real runs."""

import pytest

from peer.errors import UserError
from simulations.experiments.bench.links.runs import Link, Reached
from simulations.experiments.bench.links.speed import link_of, links_text, row_of, run_links
from simulations.experiments.bench.links.wires import Direction, Wire
from tests.simulations.scenarios.real.test_namespaces import needs_root


def test_a_wire_delays_by_its_rate_and_drops_what_its_queue_cannot_hold():
    direction = Direction(Wire(rate=10_000, delay=0.05), "seed")
    arrivals = [direction.arrival(1500, 0.0) for _ in range(5)]
    assert arrivals == [*map(pytest.approx, (0.2, 0.35, 0.5, 0.65)), None]
    assert direction.arrival(1500, 10.0) == pytest.approx(10.2)


def test_a_wire_loses_its_share_of_the_packets():
    direction = Direction(Wire(loss=0.1), "seed")
    assert 150 < sum(direction.arrival(100, now) is None for now in range(2000)) < 250


@pytest.mark.parametrize("text", ["2", "2,100", "2,100,1,1", "0,100,0", "2,100,nan", "fast,1,0"])
def test_a_text_that_is_no_link_is_refused(text):
    with pytest.raises(UserError, match="is no link"):
        link_of(text)


def test_a_run_is_timed_until_it_has_the_accuracy_of_flowers_last_rounds():
    link = link_of("2, 100, 0")
    flowers = [Reached(40 * t, 1e7 * t, own) for t, own in enumerate([0.5, 0.8, 0.8], 1)]
    ours = [
        Reached(5 * t, 2e6 * t, own, 5e5 * t, 1e6 * t, 0.5)
        for t, own in enumerate([0.6, 0.7, 0.9], 1)
    ]
    row = row_of("auto", ours, flowers, link)
    assert (row["round"], row["ratio"], row["megabytes"], row["steady"]) == (3, 15 / 80, 6, 1.25)
    never = row_of("slow", ours[:2], flowers, link)
    assert "| slow |  |  |  |  | 10 | 70.0% |" in links_text([row, never])


@needs_root
@pytest.mark.release
@pytest.mark.timeout(900)
def test_all_runs_learn_and_ours_move_a_fraction_of_flowers_bytes():
    flowers, *ours = run_links(Link(20, 20, 1), rounds=3)
    assert [row["run"] for row in ours] == ["auto", "auto, relayed", "cfl"]
    assert all(row["accuracy"] > 0.6 for row in (flowers, *ours))
    assert flowers["megabytes"] > 20
    assert all(row["megabytes"] < flowers["megabytes"] / 3 for row in ours if row["round"])
