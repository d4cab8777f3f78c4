"""The first sentence of the pages is true, however much of a run is known."""

import pytest

from peer.metrics.headline import ACCURACY, headline_named
from peer.observing.outcome import RunResult

RMSE, LOSS = headline_named("rmse"), headline_named("loss")
REACHED = "The peers reached a mean"


@pytest.mark.parametrize(
    ("result", "sentence"),
    [
        (
            RunResult(ACCURACY, 0.907, 0.877, groups=2),
            f"{REACHED} accuracy of 90.7 %, against 87.7 % alone, and found two groups.",
        ),
        (RunResult(ACCURACY, 0.907, groups=1), f"{REACHED} accuracy of 90.7 %."),
        (
            RunResult(ACCURACY, 0.0, 0.877, groups=12),
            f"{REACHED} accuracy of 0.0 %, which is worse than 87.7 % alone, and found 12 groups.",
        ),
        (RunResult(ACCURACY, 0.8, 0.80001), f"{REACHED} accuracy of 80.0 %, the same as alone."),
        (
            RunResult(RMSE, 25_000, 27_000),
            f"{REACHED} RMSE of 25,000 (lower is better), against 27,000 alone.",
        ),
        (
            RunResult(LOSS, 0.5, 0.25),
            f"{REACHED} loss of 0.5000 (lower is better), which is worse than 0.2500 alone.",
        ),
        (
            RunResult(ACCURACY, 0.9, 0.8, is_optimistic=True),
            f"{REACHED} accuracy of 90.0 %, which is optimistic.",
        ),
        (
            RunResult(ACCURACY, 0.5, setting="with cfl", is_finished=False),
            "So far, with cfl, the peers have reached a mean accuracy of 50.0 %.",
        ),
        (
            RunResult(ACCURACY, 0.5, who="this site", is_finished=False),
            "So far, this site has reached a test accuracy of 50.0 %.",
        ),
        (RunResult(RMSE, None, 27_000), "The peers reported no result."),
        (RunResult(RMSE, None, is_finished=False), "So far, the peers have reported no result."),
    ],
)
def test_the_sentence(result, sentence):
    assert result.sentence.split() == sentence.split()
