"""A fit among real devices, one of them on a slow link. Only real TCP stalls when that is full."""

import time

import numpy as np
import pandas as pd
import pytest

from tests.soak import test_rest_costs
from tests.soak.test_rest_costs import NAMES, federation, ip, namespace, star

pytestmark = test_rest_costs.pytestmark
FITTED = "fitted the common models among"


def write_wide_table(path, seed, rows):
    rng = np.random.default_rng(seed)
    x = rng.normal(size=(rows, 12)).round(2)
    is_ill = x[:, 0] * x[:, 1] + x[:, 2] + rng.normal(size=rows) > 0
    table = pd.DataFrame(x).add_prefix("x").assign(state=np.where(is_ill, "ill", "well"))
    table.to_csv(path, index=False)


@pytest.mark.timeout(1500)
def test_a_member_with_128_kbit_and_a_queue_of_3_seconds_stays_in_the_fit(tmp_path, monkeypatch):
    def logs():
        return [(tmp_path / f"{name}.log").read_text(encoding="utf-8") for name in NAMES]

    monkeypatch.setattr(test_rest_costs, "write_table", write_wide_table)
    with star():
        for name, link in (("node", "to-c"), ("c", "uplink")):
            limit = f"tc qdisc add dev {link} root tbf rate 128kbit burst 4k latency 3s"
            ip(f"netns exec {namespace(name)} {limit}")
        with federation(tmp_path) as devices:
            while not all(FITTED in log for log in logs()):
                assert all(process.poll() is None for process in devices.values())
                assert not [log for log in logs() if " dead" in log or "was lost" in log]
                time.sleep(1)
    assert all(f"{FITTED} 4 members" in log for log in logs())
