"""The rule by which a site without validation samples falls back on its model alone.

All its training samples go to the rounds, and a model alone may know them by heart. So its lead on
them only raises a suspicion. A *trial network* is then trained alone without some of them. The
federated network has learned these, so a comparison on them errs towards joining.
"""

from __future__ import annotations

from typing import Final

HELD_SHARE: Final = 1 / 3
"""[choice] The share of the training samples that the trial network does without, where only the
user's measure scores them. An accuracy on fewer could not show even a plain conflict."""
FAR_BEHIND: Final = 0.25
"""[choice] A network is far behind if it lacks this share of all that its rival has learned."""
WITHOUT_VALIDATION: Final = (
    "nothing stops early, and the final model is the federated network unless the others clearly "
    "harm it"
)
"""What a site is told that has a blend and no validation loader."""


def is_far_behind(score: float, of_rival: float, of_untrained: float) -> bool:
    """Tell whether a `score` is far behind that of a rival. Larger scores are better."""
    return of_rival - score > FAR_BEHIND * (of_rival - of_untrained) > 0
