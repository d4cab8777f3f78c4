"""The code of docs/research/algorithms.md runs as the page says."""

import re
import sys
from types import ModuleType

import pytest

from peer.matching.registry import is_algorithm
from tests.examples.running import EXAMPLES, ROOT, run_beside_examples

PAGE = (ROOT / "docs/research/algorithms.md").read_text(encoding="utf-8")
FIRST = (EXAMPLES / "algorithms/momentum.py").read_text(encoding="utf-8")
VARIANTS = (EXAMPLES / "algorithms/variants.py").read_text(encoding="utf-8")


def test_the_first_algorithm_sends_half_the_bytes_and_has_variants(capsys, monkeypatch):
    script = ModuleType("__main__")
    exec(FIRST, vars(script))
    # Importing the file anew would register its algorithm a second time.
    monkeypatch.setitem(sys.modules, "momentum", script)
    exec(VARIANTS, {"__name__": "__main__"})
    sent = dict(re.findall(r"^graph +(\S+) .* ([\d.]+) MB$", capsys.readouterr().out, flags=re.M))
    assert float(sent["half-momentum"]) == pytest.approx(float(sent["dpsgd"]) / 2, rel=0.05)
    assert is_algorithm("momentum-0.9")


@pytest.mark.release
def test_the_command_takes_the_file_by_its_name(tmp_path):
    (tmp_path / "momentum.py").write_text(FIRST)
    (tmp_path / "plan.toml").write_text("n = 4\nrounds = 2\n")
    command = re.search(r"`(simulate compare .*?)`", PAGE)[1]
    assert re.search(r"half-momentum +\d", run_beside_examples(command, tmp_path))
    assert "Reused" in run_beside_examples(command, tmp_path)
    (tmp_path / "momentum.py").write_text(FIRST.replace("beta = 0.5", "beta = 0.25"))
    assert "differs in the method half-momentum" in run_beside_examples(f"! {command}", tmp_path)
