"""`ditto`: all peers learn one shared model, and each keeps a personal model close to it.

T. Li, S. Hu, A. Beirami, V. Smith, "Ditto: fair and robust federated learning through
personalization", ICML 2021. In every round peer i trains its personal model v_i on

    F_i(v) + lambda / 2 ||v - w||^2,

where w is the shared model. v_i is evaluated and exported, and is never sent. lambda is the plan's
`matching.proximal`; the step is `peer.rounds.rules.personal_model`.

[choice] The paper's server averages w. Here peers average it with k random others.
"""

from __future__ import annotations

from peer.matching.registry import method
from peer.matching.rivals.baselines import Random


@method("ditto")
class Ditto(Random):
    """Chooses the neighbours of the shared model."""
