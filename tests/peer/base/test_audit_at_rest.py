"""A resting device writes its audit seldom, and the file never holds a message too few."""

import numpy as np
import pytest

from peer.base import audit
from peer.base.audit import ADVANCE_BYTES, ADVANCE_MESSAGES, FILE, Audit, read_audit, record


def total(state, to):
    entries = [entry for entry in read_audit(state)[0] if entry.to == to]
    assert all(entry.messages > 0 for entry in entries)
    return np.array([(entry.messages, entry.bytes) for entry in entries]).sum(axis=0)


@pytest.mark.parametrize("ending", ["exit", "work", "content"])
def test_an_advance_covers_all_and_gives_way_to_the_true_count(tmp_path, monkeypatch, ending):
    monkeypatch.setattr(audit, "GROWTH", 5000)
    rng = np.random.default_rng(0)
    sent = {to: np.zeros(2, int) for to in "ab"}
    versions = set()
    with Audit(tmp_path):
        audit.note_rest(is_resting=True)
        for step, to in enumerate("aab" * 100):
            size = int(rng.integers(3000))
            record(to, "presence", size)
            sent[to] += (1, size)
            if step == 5:
                record(to, "presence", 7)()
            surplus = total(tmp_path, to) - sent[to]
            assert 0 <= surplus[0] <= ADVANCE_MESSAGES
            assert 0 <= surplus[1] <= ADVANCE_BYTES
            versions.add((tmp_path / FILE).read_bytes())
        if ending != "exit":
            audit.note_rest(is_resting=ending == "content")
            record("c", "model" if ending == "content" else "presence", 5)
            assert (total(tmp_path, "a") == sent["a"]).all()
            assert total(tmp_path, "c").tolist() == [1, 5]
    assert all((total(tmp_path, to) == sent[to]).all() for to in sent)
    assert len(versions) < 15
