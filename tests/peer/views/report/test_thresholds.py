"""The table from which a site chooses its threshold."""

from __future__ import annotations

import numpy as np
import pytest

from peer.views.report import thresholds


@pytest.mark.parametrize("base", [-5, 0, 5])
def test_thresholds_follow_the_probabilities_of_a_rare_class(base: float) -> None:
    rng = np.random.default_rng(0)
    chance = 1 / (1 + np.exp(-rng.normal(base, 1, 2000)))
    truth = rng.random(2000) < chance
    rows = thresholds.Tested(truth, chance, np.arange(2000))
    cuts = thresholds.of_two_classes(rows, chance >= 0.37, 0.37, ["no", "yes"])["cuts"]
    assert 5 <= len(cuts) <= 9
    assert 0.37 in [cut.threshold for cut in cuts]
    assert max(cut.sensitivity.value for cut in cuts) > 0.9
    assert max(cut.specificity.value for cut in cuts) > 0.9
    for cut in cuts:
        flags = chance >= float(str(cut.threshold))
        assert len(str(cut.threshold)) <= 6
        assert cut.flagged == flags.mean()
        assert cut.sensitivity.value == flags[truth].mean()
        assert cut.specificity.value == (~flags[~truth]).mean()


def test_one_class_has_a_specificity_and_nothing_to_choose_from() -> None:
    chance = np.linspace(0.1, 0.6, 6)
    rows = thresholds.Tested(np.zeros(6, bool), chance, np.arange(6))
    found = thresholds.of_two_classes(rows, chance > 0.55, None, ["no", "yes"])
    assert found["auc"] is None
    assert found["sensitivity"] == (None, 0, 0)
    assert found["specificity"][1:] == (5, 6)
    assert len(found["cuts"]) == 1
