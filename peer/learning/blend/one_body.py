"""Gives the networks of a blend the same frozen body, so that a prediction runs it only once.

BatchNorm goes on measuring in a body whose weights are frozen. All networks then have slightly
different statistics of the same inputs, and that alone would keep them from sharing it.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from peer.base.files.shelf import LARGE
from peer.learning.blend.alone.own_models import OwnModels
from peer.learning.blend.alone.site_alone import MOST_SAMPLES
from peer.learning.blend.blend import Blend, Part
from peer.learning.blend.overfitting import is_clearly_worse
from peer.learning.ending.network import Network


def with_one_body(blend: Blend, exported: Network, alone: OwnModels) -> Blend:
    """Return a blend whose networks have the statistics that a large frozen body has in the
    `exported` one; the blend as it is, if that would be clearly worse on the validation rows."""
    learner = alone.networks(None).learner
    manifest = learner.manifest
    is_large = 4 * sum(entry.size for entry in manifest.frozen) >= LARGE
    if not is_large or len(blend.parts) < 2 or blend.own or not hasattr(learner, "body_statistics"):
        return blend
    rows = alone.validation[-MOST_SAMPLES:]
    if not (len(rows) and (names := learner.body_statistics())):
        return blend
    statistics = manifest.unflatten(exported.vector)

    def with_body(part: Part) -> Part:
        if not isinstance(part, Network):
            return part
        tensors = manifest.unflatten(part.vector) | {name: statistics[name] for name in names}
        return Network(manifest.flatten(tensors), part.local)

    shared = replace(blend, parts={name: with_body(part) for name, part in blend.parts.items()})
    after, before = (np.square(alone.errors(own, rows)).sum(axis=1) for own in (shared, blend))
    return blend if is_clearly_worse(after, before) else shared
