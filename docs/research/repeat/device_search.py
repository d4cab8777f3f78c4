"""Choose a baseline's settings by the validation errors of all sites together, and apply them.

Each site holds out a fifth of its training samples for the search, and for FedAvg up to three times
where they are few. The baseline is then trained anew on all of them. It has four endings:

    plain    the network as it was trained
    tuned    that network, trained further at each site
    both     a weighted mean of these two
    votes    a weighted mean of the plain network and the votes of the site's nearest samples
"""

import math
from collections.abc import Sequence
from functools import cache
from statistics import fmean
from typing import Any, NamedTuple

import torch
from device_baselines import (
    BASELINES,
    BATCH,
    Answers,
    Training,
    Tuning,
    answers_of,
    as_answers,
    mixed,
    tuned,
    votes_of,
)
from device_modules import MakeModule
from device_networks import Learners
from device_sites import Site

FIRST_TRY = Training(rounds=30, rate=0.01, decay=0.2)
ALTERNATIVES = {"rate": (0.03, 0.003), "decay": (1.0, 0.02), "rounds": (8,)}
USUAL_TUNING = Tuning(24, 0.004)
TUNINGS = (
    Tuning(16, 0.001, keeps_statistics=True),
    Tuning(16, 0.001),
    USUAL_TUNING,
    Tuning(72, 0.008),
)
SHARES = (0.25, 0.5, 0.75)
ENOUGH_HELD = 500  # validation samples of all sites and splits
MOST_SPLITS = 3
SEARCH_SEED = 1000  # which no measured run has


class Choice(NamedTuple):
    """All that the search decides. A model alone has only a `training`, and the plain ending."""

    training: Training
    shares_statistics: bool = False
    tuning: Tuning | None = None
    tuned_share: float = 0.0
    votes_share: float = 0.0
    ending: str = "plain"

    @classmethod
    def from_json(cls, fields: dict[str, Any]) -> "Choice":
        tuning = fields["tuning"] and Tuning(*fields["tuning"])
        return cls(**fields | {"training": Training(*fields["training"]), "tuning": tuning})


def held_out(site: Site) -> Site:
    """Return a site that is tested on a fifth of the training samples; in a forecast, the last."""
    count = len(site.train.y)
    rows = torch.arange(count) if site.train.y.is_floating_point() else torch.randperm(count)
    cut = count - count // 5
    return Site(site.train.at(rows[:cut]), site.train.at(rows[cut:]))


def squared_error(answers: Answers, sites: Sequence[Site]) -> float:
    """Return the sites' mean Brier score, or their mean RMSE; infinity if training blew up."""
    errors = []
    for said, (_, test) in zip(answers, sites, strict=True):
        error = float((said - as_answers(test.y, said.shape[1])).square().sum(dim=1).mean())
        errors.append(math.sqrt(error) if test.y.is_floating_point() else error)
    return fmean(errors) if all(map(math.isfinite, errors)) else math.inf


def chosen(
    baseline: str, module: MakeModule, sites: Sequence[Site], *, has_prior: bool = False
) -> Choice:
    """Return the baseline's settings. They change one at a time, and no test sample is read."""
    torch.manual_seed(SEARCH_SEED)
    splits = [[held_out(site) for site in sites]]
    held = sum(len(site.test.y) for site in splits[0])
    if baseline == "fedavg":  # every ratio is to this line, so luck must not choose for it
        count = min(MOST_SPLITS, math.ceil(ENOUGH_HELD / held))
        splits += [[held_out(site) for site in sites] for _ in range(count - 1)]

    @cache
    def trained(training: Training, split: int) -> Learners:
        torch.manual_seed(SEARCH_SEED + split)
        faster = training._replace(batch=BATCH // 2)
        return BASELINES[baseline](module(), [site.train for site in splits[split]], faster)

    @cache
    def error_of(training: Training) -> float:
        errors = []
        for split, own in enumerate(splits):
            networks = trained(training, split).networks()
            tried = [answers_of(networks, own)]
            if baseline == "fedavg":  # where sites differ, the best start for tuning is what counts
                tried.append(answers_of(tuned(networks, own, USUAL_TUNING, training.decay), own))
                tried.append(mixed(*tried, share=0.5))
            errors.append(min(squared_error(answers, own) for answers in tried))
        return fmean(errors)

    best = FIRST_TRY._replace(has_prior=has_prior)
    for setting, values in ALTERNATIVES.items():
        best = min([best, *(best._replace(**{setting: value}) for value in values)], key=error_of)
    return Choice(best) if baseline == "alone" else _with_ending(best, trained(best, 0), splits[0])


def _with_ending(training: Training, learners: Learners, sites: Sequence[Site]) -> Choice:
    def best_of(options: dict[Any, Answers]) -> tuple[Any, Answers]:
        return min(options.items(), key=lambda option: squared_error(option[1], sites))

    by_sharing = {shares: learners.networks(shares_statistics=shares) for shares in (False, True)}
    shares_statistics, plain = best_of(
        {key: answers_of(by_sharing[key], sites) for key in by_sharing}
    )
    networks = by_sharing[shares_statistics]
    tuning, after_tuning = best_of(
        {each: answers_of(tuned(networks, sites, each, training.decay), sites) for each in TUNINGS}
    )
    tuned_share, both = best_of({share: mixed(plain, after_tuning, share) for share in SHARES})
    votes = votes_of(networks, sites)
    votes_share, with_votes = best_of({share: mixed(plain, votes, share) for share in SHARES})
    ending, _ = best_of({"plain": plain, "tuned": after_tuning, "both": both, "votes": with_votes})
    return Choice(training, shares_statistics, tuning, tuned_share, votes_share, ending)


def answers_by_ending(
    baseline: str, module: MakeModule, sites: Sequence[Site], choice: Choice, seed: int
) -> dict[str, Answers]:
    """Train the baseline on all training samples, and return its answers for the test samples."""
    torch.manual_seed(seed)
    learners = BASELINES[baseline](module(), [site.train for site in sites], choice.training)
    networks = learners.networks(shares_statistics=choice.shares_statistics)
    plain = answers_of(networks, sites)
    if choice.tuning is None:
        return {"plain": plain}
    after_tuning = answers_of(tuned(networks, sites, choice.tuning, choice.training.decay), sites)
    return {
        "plain": plain,
        "tuned": after_tuning,
        "both": mixed(plain, after_tuning, choice.tuned_share),
        "votes": mixed(plain, votes_of(networks, sites), choice.votes_share),
    }
