"""Which data get more than networks. Stored results depend on that."""

import numpy as np
import pytest

from peer import Plan
from peer.data.dataset.partition import PeerData
from peer.learning.blend.registry import candidates_of
from peer.learning.training.tasks import CLASSIFICATION


@pytest.mark.parametrize(
    ("shape", "dtype", "traits", "sums", "expected"),
    [
        ((2000,), np.float32, {}, False, "TableCandidates"),
        ((2000,), np.float32, {}, True, "SummedCandidates"),
        ((2001,), np.float32, {}, True, "SiteCandidates"),
        ((1, 8, 8), np.float32, {}, True, "SiteCandidates"),
        ((6,), np.int32, {}, True, "SiteCandidates"),
        ((6,), np.float32, {"coded": True}, True, "SiteCandidates"),
        ((6,), np.float32, {"is_blank": True}, True, "SiteCandidates"),
    ],
)
def test_only_flat_numbers_get_estimators(shape, dtype, traits, sums, expected):
    x = np.zeros((2, *shape), dtype)
    y = np.arange(2)
    plan = Plan(n=3, method="auto", final={"sums": sums})
    data = PeerData(x, y, x, y, 2, shape, **traits)
    assert candidates_of(plan, data, CLASSIFICATION).__name__ == expected
