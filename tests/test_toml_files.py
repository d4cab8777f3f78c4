"""Every TOML file that people write is refused in one line, and in words."""

from __future__ import annotations

import pytest

from panmesh import PeerSettings, Plan
from peer.errors import UserError
from peer.network.security.membership_file import MembershipFile
from simulations.experiments.grid import toml_value
from simulations.scenarios.spec.scenario import is_scenario, load

READERS = {
    "plan": Plan.load,
    "scenario": load,
    "settings": lambda path: PeerSettings.gather(config=path),
    "federation": MembershipFile.load,
}
DEEP = "[" * 5000 + "]" * 5000


@pytest.mark.parametrize("read", READERS.values(), ids=READERS)
@pytest.mark.parametrize(
    ("value", "cause"), [(DEEP, "nested too deeply"), ("9" * 5000, "digits")], ids=["deep", "long"]
)
def test_a_value_past_the_parsers_limits_is_refused(read, value, cause, tmp_path):
    file = tmp_path / "file.toml"
    file.write_text(f"n = {value}\n")
    file.chmod(0o600)
    with pytest.raises(UserError, match=cause):
        read(file)
    assert not is_scenario(file)
    assert toml_value(value) == value


@pytest.mark.parametrize(
    ("read", "text"),
    [
        (Plan.load, 'n = 2\nname = "Pumps/North"'),
        (Plan.load, 'n = 2\nmethod = "PANM"\nmodel_digest = "x"\ntask.metric = "f 1"'),
        (load, 'name = "Pumps North"\nplan.n = 2'),
        (load, 'plan.n = 2\n[[peers.classes]]\nname = "Old Phones"'),
        (MembershipFile.load, 'root = "x"'),
    ],
)
def test_the_rule_of_a_name_is_given_in_words(read, text, tmp_path):
    file = tmp_path / "file.toml"
    file.write_text(text)
    file.chmod(0o600)
    with pytest.raises(UserError, match=r"write (at most|\d+ hexadecimal)") as refusal:
        read(file)
    assert "pattern" not in refusal.value.message
