"""The model alone of a user's module as two networks: its best one and its last one.

A federation's ensemble gains by mixing networks, even if all have learned the same samples. That
is no merit of the others' data, so a site alone mixes networks, too.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import numpy as np

from peer.learning.blend.alone.site_alone import BlendSiteAlone
from peer.learning.ending.model_alone import ModelAlone
from peer.learning.ending.network import Network
from peer.learning.ending.training import OWN, TRIAL

_LESSER_SHARE: Final = 1 / 3
"""[choice] The weight of the network that is less to be trusted. Fitted weights would favour the
best one, since the same samples have chosen it."""
_WORSE: Final = 1.25
"""[choice] A last network with so many times the error of the best one has overfitted."""


class Mixture(NamedTuple):
    """The weight of a site's best network beside its last one, and by what each is softened.
    `is_best_sure`: its lead on the held-out samples is not only that of having been chosen by them.
    """

    share_of_best: float
    factor_of_best: float
    factor_of_last: float
    is_best_sure: bool = False


def mixture_of(model: ModelAlone, site: BlendSiteAlone, best: Network) -> Mixture:
    """Weigh the `best` network of a `model` and its last one on the held-out samples. The last
    network of the judged track stands in for that of the own one."""
    judged = model.judged or OWN
    last, factor = model.last(judged), site.best_factor(best)
    if np.array_equal(best.vector, last.vector):
        # A network that leads its own mean learns quickly, so the own track has left it behind.
        is_level = judged == TRIAL and model.trainings[TRIAL].prefers_mean
        return Mixture(_LESSER_SHARE if is_level and site.can_mix else 0.0, factor, factor)
    factor_of_last = site.best_factor(last)
    best, last = site.softened(best, factor), site.softened(last, factor_of_last)
    lead = site.lead(best, last)
    has_overfitted = -lead.theirs > -_WORSE * lead.ours
    if not site.can_mix:
        share = float(judged == OWN or lead.is_clear)
    elif lead.is_clear and has_overfitted:
        share = 1.0
    else:
        share = 1 - _LESSER_SHARE if lead.is_clear or has_overfitted else _LESSER_SHARE
    return Mixture(share, factor, factor_of_last, lead.is_clear)
