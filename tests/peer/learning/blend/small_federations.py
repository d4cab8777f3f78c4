"""Small seeded federations, each site with a large fresh sample that tells its true errors."""

from dataclasses import replace

import numpy as np

from peer.data.dataset.partition import PeerData
from peer.metrics.difference import of_federation, of_site

KINDS = ("normal", "skewed", "even", "rare", "three")
"""Numbers with normal and with log-normal noise; two even classes, a rare one, and three."""
CUTS = {"even": [0], "rare": [2], "three": [-0.7, 0.7]}


def rows(rng, kind, slopes, subjects, visits):
    """Return inputs, labels and subjects. A subject's rows share most inputs and most noise."""
    unit = np.repeat(np.arange(subjects), rng.integers(1, visits + 1, subjects))
    values = 0.95 * rng.normal(size=(subjects, 5))[unit] + 0.3 * rng.normal(size=(len(unit), 5))
    x, noise = values[:, :4].astype(np.float32), values[:, 4]
    z = x @ slopes + (np.exp(0.8 * noise) - 1.4 if kind == "skewed" else noise)
    return x, np.digitize(z, CUTS[kind]) if kind in CUTS else z.astype(np.float32), unit


def sites_of(seed, *, signal=1.0, fresh=3000):
    """Return 2 to 8 sites of 4 to 60 test subjects, each as (data, the same with a fresh test set).
    In every third federation a subject has up to six rows."""
    rng, kind = np.random.default_rng(seed), KINDS[seed % len(KINDS)]
    visits, common, sites = 6 if seed % 3 == 0 else 1, 0.6 * rng.normal(size=4), []
    for _ in range(rng.integers(2, 9)):
        slopes, size = signal * (common + 0.15 * rng.normal(size=4)), int(rng.integers(4, 61))
        train, test, more = (rows(rng, kind, slopes, n, visits) for n in (size, size, fresh))
        data = PeerData(*train[:2], *test[:2], len(CUTS.get(kind, ())) + 1, (4,))
        if visits > 1:
            data = replace(data, train_unit=train[2], test_unit=test[2])
        sites.append((data, replace(data, test_x=more[0], test_y=more[1], test_unit=None)))
    return sites


class Tally:
    """What the intervals of many federations have covered, and what they have said."""

    def __init__(self):
        self.covered = {"site": [], "federation": [], "change": []}
        self.gains = {"site": [], "federation": []}

    def add(self, measured, true):
        """Take in the `Errors` of a federation's sites, on their test rows and on fresh ones."""
        for found, truth in zip(measured, true, strict=True):
            self._add("site", of_site(found), truth)
        # The truth is weighted as the measurement is.
        weighted = [
            truth.model_copy(update={"units": found.units, "scale": found.scale})
            for found, truth in zip(measured, true, strict=True)
        ]
        found, truth = of_federation(measured), of_federation(weighted)
        self._add("federation", found, truth)
        if ends := found.to_json()["change_interval"]:
            self.covered["change"].append(ends[0] <= truth.to_json()["change"] <= ends[1])

    def _add(self, level, found, truth):
        difference = truth.federated - truth.alone
        if interval := found.to_json()["interval"]:
            self.covered[level].append(interval[0] <= difference <= interval[1])
        self.gains[level].append((found.outcome == "gain", difference < 0))

    def coverage(self):
        return {level: float(np.mean(own)) for level, own in self.covered.items()}

    def said_gain(self, *, truly=(True, False)):
        """Return the shares that say "gain", of those whose true error is `truly` lower."""
        return {
            level: float(np.mean([said for said, is_lower in own if is_lower in truly] or [0]))
            for level, own in self.gains.items()
        }
