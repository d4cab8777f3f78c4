"""Noise and sums of updates are found among drawn rounds, and rules for models never are."""

import numpy as np
import pytest

from peer.aggregation.signs import Signs

HALF = np.arange(2000) % 2
RULES = {
    "momentum": lambda w, d, new, m: 0.9 * m + d,
    "a rate for each layer": lambda w, d, new, m: d * (1 + 2 * HALF),
    "momentum for one layer": lambda w, d, new, m: 0.9 * m * HALF + d,
    "decay": lambda w, d, new, m: d - 0.05 * w * HALF,
    "signs": lambda w, d, new, m: 0.05 * np.sign(d),
    "trimmed with momentum": lambda w, d, new, m: 0.9 * m + np.sort(new, 0)[1:-1].mean(0) - w,
    "median": lambda w, d, new, m: np.median(new, 0) - w,
    "without the largest": lambda w, d, new, m: np.sort(new, 0)[:-1].mean(0) - w,
    "half precision": lambda w, d, new, m: (w + d).astype("f2") - w,
    "a fine grid": lambda w, d, new, m: np.round(w + d, 4) - w,
    "largest updates": lambda w, d, new, m: d * (abs(d) > np.median(abs(d))),
    "clipped weights": lambda w, d, new, m: np.clip(w + d, -0.1, 0.1) - w,
}


def signs_after(rule, seed, scale, *, replies_are_updates=False, noise=0.0):
    """Five nodes descend towards optima of their own, from weights of some `scale`."""
    rng = np.random.default_rng(seed)
    optima = rng.normal(size=2000) + rng.uniform(0.1, 2) * rng.normal(size=(5, 2000))
    w, step, signs = (scale * rng.normal(size=2000)).astype("f4"), 0, Signs()
    rate = rng.uniform(0.02, 0.9)
    for _ in range(8):
        new = w + rate * (optima - w) + 0.01 * rng.normal(size=(5, 2000))
        step = rule(w, new.mean(0) - w, new, step) + noise * rng.normal(size=2000)
        replies = (new - w if replies_are_updates else new).astype("f4")
        signs.observe(w, after := (w + step).astype("f4"), [*replies], [1] * 5, is_plain=False)
        w = after
    return signs.takes_updates, signs.adds_noise


@pytest.mark.parametrize("scale", [0, 0.01, 1])
@pytest.mark.parametrize("rule", RULES)
def test_a_rule_for_models_shows_neither(rule, scale):
    assert {signs_after(RULES[rule], seed, scale) for seed in range(10)} == {(False, False)}


@pytest.mark.parametrize("scale", [0, 0.01, 1])
def test_updates_and_noise_are_found(scale):
    def mean(w, d, new, m):
        return d

    for seed in range(10):
        assert signs_after(mean, seed, scale, replies_are_updates=True)[0]
        for noise in (0.003, 0.1):
            assert signs_after(mean, seed, scale, noise=noise) == (False, True)
