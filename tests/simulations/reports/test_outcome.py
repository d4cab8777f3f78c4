"""Reports begin with their result, and explain their terms."""

import pytest

from peer.storage.run_directory import COMPARISON, SUMMARY, write_json
from simulations.reports import report
from simulations.reports.collection import read_collection
from simulations.reports.outcome import best_result
from simulations.reports.topology_text import gap_line
from tests.simulations.reports.test_collection import add_run
from tests.support.site_runs import site_plan, site_run
from tests.support.softmax_scenarios import make_scenario

pytestmark = pytest.mark.ci


@pytest.fixture
def page_of(monkeypatch):
    monkeypatch.setattr(report, "save_pictures", lambda *_: ([], []))
    return lambda path: " ".join(report.write_report(path)[0].read_text().split())


def test_a_run_begins_with_its_result(tmp_path, page_of):
    run = add_run(tmp_path, 0.9, method="panm-grad")
    write_json(run / COMPARISON, {"local": {"curve": [[1, 0.4], [2, 0.8]]}})
    page = page_of(run)
    said = "peers reached a mean accuracy of 90.0 %, against 80.0 % alone, and found two groups."
    assert f'</h1> <p class="opening">The {said}</p>' in page
    assert "precision of the bags" not in page
    assert "recall is the share of that cluster" in page
    (run / SUMMARY).unlink()
    assert "So far, the peers have reached" in page_of(run)


def test_a_regression_without_a_baseline_claims_none(tmp_path, page_of):
    run = site_run(tmp_path, site_plan())
    assert "reached a mean RMSE of 26,500 (lower is better).</p>" in page_of(run)


def test_a_users_setting_stays_text(tmp_path, page_of):
    for label, accuracy in (("cost", 0.6), ("<b>", 0.7)):
        add_run(tmp_path, accuracy, method="random", table__label=label)
    assert "With random (label &lt;b&gt;), the best here" in page_of(tmp_path)


def test_a_comparison_names_its_best_method_also_if_that_loses(tmp_path, page_of):
    for method, accuracy in {"local": 0.8, "oracle": 0.95, "random": 0.6, "pens": 0.7}.items():
        for seed in (0, 1):
            add_run(tmp_path, accuracy + seed / 50, method=method, seed=seed)
    assert (
        "With pens, the best apart from local and oracle, the peers reached a mean accuracy of "
        "71.0 %, which is worse than 81.0 % alone, and found two groups.</p>"
    ) in page_of(tmp_path)


def test_an_unfinished_sweep_without_a_baseline_names_its_best_setting(tmp_path):
    for k, accuracy in ((1, 0.6), (2, 0.7), (3, 0.9)):
        add_run(tmp_path, accuracy, finished=k < 3, method="random", matching__k=k)
    said = "So far, with random (k 2), the best here, the peers have reached a mean accuracy of"
    assert best_result(read_collection(tmp_path)).sentence == f"{said} 70.0\N{NO-BREAK SPACE}%."


def test_only_dpsgd_is_said_to_have_metropolis_weights():
    assert "Metropolis" in gap_line(make_scenario(method="dpsgd"), 0.5)
    assert gap_line(make_scenario(method="panm-grad"), 0.5).endswith("that dpsgd would use")
