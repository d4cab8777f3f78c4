"""Makes learning cheap, so that a story's time goes to the protocols. These stay as they are."""

import sklearn

from peer.tables.common import common, linear, personal, private, trees
from peer.tables.models import estimators

_FOREST = 4


def lighten(patch, trees_a_round=1):
    """Fit fewer trees, alone and in common, and try fewer penalties."""
    patch.setattr(trees, "ROUNDS", 2)
    for module in (trees, common, personal, private):
        patch.setattr(module, "TREES", trees_a_round)
    patch.setitem(sklearn._config._get_threadlocal_config(), "skip_parameter_validation", True)
    patch.setattr(linear, "PENALTIES", (10.0,))
    patch.setattr(linear, "STEPS", 4)
    shrink_forests(patch, _FOREST)


def shrink_forests(patch, size):
    """Give a site's own forests `size` trees."""
    grow = estimators.grow_trees
    patch.setattr(estimators, "grow_trees", lambda _, *rows, **rest: grow(size, *rows, **rest))
