"""What a data set of devices consists of, and the ways to cut samples into sites."""

import hashlib
from collections.abc import Iterable
from statistics import median_low
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray

import panmesh
from peer.data.dataset.skews import allot_training

Array = NDArray[Any]
Sample = tuple[Array, float]


class Samples(NamedTuple):
    """Inputs [m, ...] and their labels [m]. Labels that are floats make a regression."""

    x: torch.Tensor
    y: torch.Tensor

    def at(self, rows: torch.Tensor) -> "Samples":
        return Samples(self.x[rows], self.y[rows])


class Site(NamedTuple):
    train: Samples
    test: Samples


Sites = dict[str, Site]


def stacked(samples: list[Sample]) -> Samples:
    x = torch.from_numpy(np.stack([inputs for inputs, _ in samples]))
    y = torch.tensor([label for _, label in samples])
    if x.is_floating_point():
        # At half precision, the last bits of a platform's arithmetic hardly ever matter.
        x = torch.from_numpy(x.numpy().astype(np.float16)).float()
    return Samples(x, y)


def joined(parts: Iterable[Samples]) -> Samples:
    inputs, labels = zip(*parts, strict=True)
    return Samples(torch.cat(inputs), torch.cat(labels))


def split_at_random(samples: list[Sample], training: int, generator: np.random.Generator) -> Site:
    """Return a site that trains on so many of the samples, and is tested on the others."""
    shuffled = [samples[row] for row in generator.permutation(len(samples))]
    return Site(stacked(shuffled[:training]), stacked(shuffled[training:]))


def dealt(sites: Sites, count: int, seed: int) -> Sites:
    """Return `count` equal sites, among which the samples are dealt at random: they have no groups.

    A new site is as large as the median one. If the samples do not suffice for that, it has its
    share of them, and trains on half of that at most. Raises ValueError if it would have none.
    """
    everything = joined(part for site in sites.values() for part in site)
    share = len(everything.y) // count
    training = min(median_low(len(site.train.y) for site in sites.values()), share // 2)
    testing = min(median_low(len(site.test.y) for site in sites.values()), share - training)
    if training == 0:
        raise ValueError(f"{len(everything.y)} samples are too few for {count} sites")
    order = torch.from_numpy(np.random.default_rng(seed).permutation(len(everything.y)))
    hands = order.split(training + testing)[:count]
    return {
        f"site{number:03}": Site(everything.at(hand[:training]), everything.at(hand[training:]))
        for number, hand in enumerate(hands, start=1)
    }


def skewed(samples: Samples, count: int, **partition: Any) -> Sites:
    """Return `count` sites, to which the keys of a plan's [partition] deal all `samples`. Three
    quarters of a site's samples train, as in PFLlib."""
    plan = panmesh.Plan.model_validate({"n": count, "partition": partition})
    labels = samples.y.numpy()
    counts = allot_training(plan.partition.skew, np.bincount(labels), plan, count).counts
    generator = np.random.default_rng(0)
    site_of_row = np.empty(len(labels), dtype=int)
    for label, by_site in enumerate(counts.T):
        site_of_row[labels == label] = generator.permutation(np.arange(count).repeat(by_site))
    sites = {}
    for site in range(count):
        rows = torch.from_numpy(generator.permutation(np.flatnonzero(site_of_row == site)))
        training = len(rows) * 3 // 4
        sites[f"site{site:02}"] = Site(samples.at(rows[:training]), samples.at(rows[training:]))
    return sites


def fingerprint(sites: Sites) -> str:
    """Return a short hash of the sites' names and samples."""
    digest = hashlib.sha256()
    for name, site in sites.items():
        digest.update(name.encode())
        for tensor in (*site.train, *site.test):
            digest.update(tensor.numpy().tobytes())
    return digest.hexdigest()[:12]
