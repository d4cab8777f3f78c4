"""What sites find of their tails, and the encoding that comes of their votes."""

import numpy as np
import pytest

from peer.data.encoding.layout import width_of
from peer.data.encoding.scales import encoding_of, names_of
from peer.data.encoding.summary import ColumnSummary, Moments, Summary
from peer.data.encoding.votes import WIDE_CLIP, Logs, Tail
from peer.plan.tables.data import ColumnEncoding, Encoding, LogScale
from peer.tables.encoding.inputs import inputs_of
from peer.tables.encoding.tails import tails_of
from tests.support.summed import summed_plan

LOGS = Logs(3.0, 2.0)


def found(values, labels):
    usual = np.clip(values, *np.quantile(values, [0.005, 0.995]))
    column = ColumnEncoding(name="x", centre=usual.mean(), scale=usual.std())
    return tails_of(values[:, None], Encoding(columns=(column,), clip=5), labels)


@pytest.mark.parametrize("seed", range(5))
def test_the_labels_tell_what_far_values_and_tails_mean(seed):
    rng = np.random.default_rng(seed)
    z, noise = rng.normal(size=(2, 400))
    assert found(z, z + noise).columns == ()
    assert found(np.r_[90, z[1:]], z + noise).columns == (Tail("x", "stray"),)
    days = (rng.random(400) < 0.03) * rng.integers(1, 21, 400).astype(float)
    assert found(days, days + noise).columns[0].reach == "real"
    (by_log,) = found(np.exp(3 * z), 3 * z + noise).columns
    assert by_log.logs.deviation == pytest.approx(3, rel=0.15)
    # The label has a long tail here, too, but only as the sum of the column's.
    by_size = found(np.exp(1.2 * z), 5 + 5 * np.exp(1.2 * z) + noise)
    assert by_size.label is None and by_size.columns[0].reach == "real"
    assert found(z, np.exp(z + noise / 4)).label is not None


def sites(*tails):
    columns = (ColumnSummary("x", "number", moments=Moments(50, 100)),)
    return {
        index: Summary(columns=columns, target=Moments(5, 9), tails=(tail,), log_target=tail.logs)
        for index, tail in enumerate(tails)
    }


@pytest.mark.parametrize("share", ["models", "sums"])
@pytest.mark.parametrize(
    ("reaches", "clip"),
    [
        ("usual usual usual", WIDE_CLIP),
        ("usual usual stray", None),
        ("usual usual idle", None),
        ("real usual idle", WIDE_CLIP),
        ("real idle idle idle idle", None),
        ("real usual stray", None),
        ("real real stray", WIDE_CLIP),
    ],
)
def test_summaries_and_masked_sums_count_the_votes_alike(share, reaches, clip):
    summaries = sites(*(Tail("x", reach, LOGS) for reach in reaches.split()))
    encoding = encoding_of(summaries, summed_plan(share=share, adaptive=True))
    assert encoding.columns[0].clip == clip
    assert encoding.columns[0].log == encoding.log_target == LogScale(centre=3, scale=2)
    bare = {
        i: own.model_copy(update={"tails": (), "log_target": None}) for i, own in summaries.items()
    }
    plan = summed_plan(share=share)
    assert encoding_of(summaries, plan) == encoding_of(bare, plan)


def test_under_sums_no_tail_leaves_by_name_and_no_logarithm_is_of_two_sites():
    summaries = sites(Tail("x", "real", LOGS), Tail("x", "real", LOGS), Tail("x"))
    assert (names_of(summaries[0]).tails, names_of(summaries[0]).log_target) == ((), None)
    encoding = encoding_of(summaries, summed_plan(share="sums", adaptive=True))
    assert (encoding.columns[0].log, encoding.log_target) == (None, None)


def test_the_inputs_of_a_logarithm_and_of_a_large_offset():
    logged = ColumnEncoding(name="a", clip=64, log=LogScale(centre=1, scale=2))
    far = ColumnEncoding(name="b", centre=1e12, scale=2)
    encoding = Encoding(columns=(logged, far), clip=5, double=True)
    cells = np.array([[np.e**3, 1e12 + 1], [np.nan, np.nan], [-100, 1e12 - 100]])
    inputs = inputs_of(cells, encoding)
    assert (inputs.dtype, inputs.shape[1]) == (np.float32, width_of(logged) + 1)
    np.testing.assert_allclose(inputs, [[np.e**3, 0.5, 1], [0, 0, 0], [-64, -5, -5]], rtol=1e-6)
