"""No value that belongs to few persons leaves a site, however many rows they have."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from peer.data.encoding.summary import LEAST_ROWS
from tests.privacy.devices import learned, read, sent_by
from tests.privacy.drawn import first_plan, seeds
from tests.privacy.test_columns import peer
from tests.support.invited import federation
from tests.support.wiretap import WHO, Wiretap

HEADINGS = ["name", "Last Name", "patient", "who", "Kunde", "e-mail"]
OF_ONE_PERSON = 7654321


def visits(seed):
    """Return the visits of 30 persons, with or without their ids. Few have a canary."""
    rng = np.random.default_rng(seed)
    person = rng.permutation(np.repeat(np.arange(30), rng.integers(6, 11, 30)))
    names = np.array(["Canary " + "".join(rng.choice([*"abcdef"], 8)).title() for _ in range(30)])
    names = np.char.lower(names) if seed >= len(HEADINGS) else names
    pulse = rng.normal(70, 9, len(person)).round(1)
    columns = {
        HEADINGS[seed % len(HEADINGS)]: names[person],
        "pulse": pulse,
        "ward": np.array(["medical", "surgical"])[person % 2],
        "diagnosis": np.where(pulse + rng.normal(0, 5, len(person)) > 70, "ill", "healthy"),
    }
    columns["ward"] = np.where(person < LEAST_ROWS - 1, "canary-ward", columns["ward"])
    columns["debt"] = np.where(person == 0, OF_ONE_PERSON, np.nan)
    columns["contact"] = rng.choice(["canary@example.org", "none", "by post"], len(person))
    if seed % 4 < 2:
        columns["patient_id"] = [f"P{number:03}" for number in person]
    return pd.DataFrame(columns)


@pytest.mark.parametrize("level", [1, 2])
@pytest.mark.parametrize("seed", seeds(12))
def test_a_summary_has_no_value_of_few_persons(seed, level):
    visits(seed).to_csv("site.csv", index=False)
    told = read(first_plan(level, **{"table.omit": []}), "site.csv")[0].model_dump_json().lower()
    assert "surgical" in told
    assert "canary" not in told
    assert str(OF_ONE_PERSON) not in told


def test_an_owner_can_let_the_values_of_a_column_leave():
    visits(3).to_csv("site.csv", index=False)
    summary, _ = read(first_plan(1, **{"table.omit": []}), "site.csv#keep=who")
    assert "Canary" in summary.model_dump_json()


def has_canary(file):
    return b"canary" in file.read_bytes().lower()


@pytest.mark.ci
@pytest.mark.simulated
@pytest.mark.usefixtures("small_forests")
async def test_no_name_is_in_the_bytes_or_in_the_files(tmp_path, monkeypatch):
    tap = Wiretap(monkeypatch)
    async with federation(tmp_path, first_plan(1, **{"table.omit": []})) as made:
        for name, seed in zip("abc", (0, 6, 12), strict=True):
            visits(seed).to_csv(f"{name}.csv", index=False)
            WHO.set(name)
            made.peer(name, data=f"{name}.csv")
        WHO.set(None)
        await learned(made, "abc")
    assert b"surgical" in sent_by(tap, "abc")
    assert b"canary" not in sent_by(tap, "abc")
    peer("peer export --common --state a --out common.safetensors")
    assert not has_canary(Path("common.safetensors"))
    assert not any(map(has_canary, (tmp_path / "node").glob("**/*.json")))
