"""Every TOML file that people write is refused in one line, and in words."""

from __future__ import annotations

import os
import tomllib

import pytest

from panmesh import PeerSettings, Plan
from peer.base.files.user_files import MAX_DEPTH, parse_toml
from peer.base.flower_app import FlowerApp, config_pairs
from peer.data.pretrained.files import settings_in
from peer.errors import UserError
from peer.network.security.membership_file import MembershipFile
from peer.storage.run_directory import read_json
from simulations.experiments.grid import toml_value
from simulations.scenarios.spec.scenario import is_scenario, load

READERS = {
    "plan": Plan.load,
    "scenario": load,
    "settings": lambda path: PeerSettings.gather(config=path),
    "federation": MembershipFile.load,
    "run config": lambda path: config_pairs(path, "run_config"),
    "Flower app": lambda path: FlowerApp.of(path.parent).component("clientapp"),
}
JSON_READERS = {"summary": read_json, "model": lambda path: settings_in(path.parent, path.name)}
DEEP = "[" * 5000 + "]" * 5000


@pytest.mark.parametrize("read", READERS.values(), ids=READERS)
@pytest.mark.parametrize(
    ("value", "cause"), [(DEEP, "nested too deeply"), ("9" * 5000, "digits")], ids=["deep", "long"]
)
def test_a_value_past_the_parsers_limits_is_refused(read, value, cause, tmp_path):
    file = tmp_path / "pyproject.toml"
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


@pytest.mark.parametrize("read", READERS.values(), ids=READERS)
@pytest.mark.parametrize(
    "text",
    [
        "[" + "a." * 3000 + "a]",
        "[[" + "'a' . " * 3000 + "a]]",
        '"a".' * 3000 + "a = 1",
        "n = {" + "a." * 100_000 + "a = 1}",
        "n = " + ("{" + "a." * 40 + "a = ") * 40 + "1" + "}" * 40,
    ],
    ids=["table", "array", "quoted", "long", "mixed"],
)
def test_deeply_nested_tables_are_refused(read, text, tmp_path):
    file = tmp_path / "pyproject.toml"
    file.write_text(text)
    file.chmod(0o600)
    with pytest.raises(UserError, match="more than 64 levels"):
        read(file)


@pytest.mark.parametrize(
    "text",
    [
        "a." * (MAX_DEPTH - 1) + "a = 1",
        "# DOTS\nn = 1 # it's DOTS",
        'a = "\\"DOTS"\nb = \'DOTS\\\'\n"DOTS" = 1',
        'a = """\n"DOTS""\\\nDOTS""""\nb = "DOTS"',
        "a = '''\n'DOTS''\nDOTS'''''\nb = 'DOTS'",
        f"n = {[0.5] * 200}",
    ],
    ids=["deepest", "comments", "strings", "lines", "literal lines", "numbers"],
)
def test_dots_that_nest_nothing_are_read(text):
    text = text.replace("DOTS", "a." * 200)
    assert parse_toml(text) == tomllib.loads(text)


@pytest.mark.parametrize("name", READERS | JSON_READERS)
def test_a_file_of_gigabytes_is_refused_unread(name, tmp_path):
    file = tmp_path / "pyproject.toml"
    file.touch(0o600)
    os.truncate(file, 4 * 10**9)
    with pytest.raises(UserError, match=r"is longer than \d+ bytes|is damaged"):
        (READERS | JSON_READERS)[name](file)


@pytest.mark.parametrize("read", JSON_READERS.values(), ids=JSON_READERS)
@pytest.mark.parametrize("depth", [500, 100_000])
def test_deeply_nested_json_is_refused(read, depth, tmp_path):
    file = tmp_path / "file.json"
    file.write_text('{"a":' * depth + "1" + "}" * depth)
    with pytest.raises(UserError, match=r"nested too deeply|is damaged"):
        read(file)


def test_a_deeply_nested_run_config_is_refused():
    endless = {}
    endless["again"] = endless
    for given in (f"lr={DEEP}", endless):
        with pytest.raises(UserError, match="nested too deeply"):
            config_pairs(given, "run_config")
