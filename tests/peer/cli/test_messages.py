"""Common messages name their cause and the next step, in words that need no source code."""

import ast
import re
import subprocess
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

from peer.base.logs import with_usage
from peer.cli.main import app
from peer.cli.parsing import Commands
from peer.data.dataset.card import ModelCard
from peer.data.dataset.schema import Schema
from peer.errors import UserError
from peer.plan import Plan
from peer.plan.tables.data import Encoding
from peer.storage.state import StateDirectory
from peer.tables.files.rules import parsed


def peer(*words):
    return CliRunner().invoke(app, [*map(str, words)], catch_exceptions=False).stdout


def refusal(call, *arguments):
    with pytest.raises(UserError) as caught:
        call(*arguments)
    return f"{caught.value.message} | {caught.value.hint}"


def test_a_contradiction_in_a_plan_has_one_prefix_and_no_path():
    assert refusal(Plan.from_toml, "n = 3\nmin_peers = 4") == (
        "the plan: min_peers = 4 is more than n = 3 | "
        'the manual\'s "Keys of a plan" lists every key'
    )


@pytest.mark.quick
def test_no_text_cites_a_file_of_the_manual_which_the_wheel_lacks():
    root = Path(__file__).parents[3]
    cited = []
    for package in ("peer", "bootstrap", "simulations"):
        for file in (root / package).rglob("*.py"):
            if ".md" not in (source := file.read_text(encoding="utf-8")):
                continue
            nodes = list(ast.walk(ast.parse(source)))
            docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
            texts = [
                own for own in nodes if isinstance(own, ast.Constant) and own not in docstrings
            ]
            cited += [own.value for own in texts if re.search(r"docs/|see \S+\.md", str(own.value))]
    assert cited == []


def test_a_near_match_of_a_missing_column_comes_first(tmp_path):
    file = tmp_path / "t.csv"
    file.write_text(",".join([*"abcdefghijklm", "diagnose"]) + "\n" + "1," * 13 + "1\n")
    assert "| is it 'diagnose'? its" in refusal(peer, "inspect", file, "--label", "diagnosis")


def test_advice_says_where_an_option_goes():
    assert with_usage("add #convert=a:2").endswith("--data 'FILE#FIRST&SECOND')")
    assert with_usage("add --convert a:2") == "add --convert a:2"
    assert refusal(parsed, "recode", "y:a:b#convert=x:2").endswith("further ones with &")


def test_inspect_shows_what_the_federation_has_agreed_on(tmp_path):
    assert "holds no columns" in refusal(peer, "inspect", "--state", tmp_path)
    assert "FILE is missing" in refusal(peer, "inspect", "--label", "y")
    assert "FILE needs --label" in refusal(peer, "inspect", "t.csv")
    age = {"name": "age", "centre": 55, "scale": 9}
    encoding = Encoding(
        columns=[age, {"name": "sex", "kind": "category", "categories": ["f", "m"]}]
    )
    schema = Schema((3,), 2, ("healthy", "ill"), ("age", "sex"), encoding=encoding.digest)
    with StateDirectory(tmp_path) as state:
        state.keep_card(ModelCard("mlp", None, 0, schema, encoding=encoding, labels=("y",)))
    assert peer("inspect", "--state", tmp_path).splitlines()[1:] == [
        "  age (number): centre 55, scale 9",
        "  sex (category): f, m",
        "It predicts y: healthy, ill.",
    ]
    written = peer("inspect", "--state", tmp_path, "--toml")
    assert Plan.from_toml(f"n = 2\n{written}").encoding == encoding


def test_the_cache_names_its_bound_as_the_manual_does(tmp_path, monkeypatch):
    monkeypatch.setenv("PANMESH_CACHE", str(tmp_path))
    assert peer("cache").endswith("of 2 GiB at most.\n")


def test_ctrl_c_gets_one_line_in_a_command():
    own = Commands()

    @own.command()
    def wait() -> None:
        raise KeyboardInterrupt

    assert CliRunner().invoke(own).stderr.startswith("stopped by Ctrl-C\n")


@pytest.mark.parametrize(("program", "is_ours"), [("peer", True), ("mine.py", False)])
def test_ctrl_c_during_imports_gets_no_traceback_unless_in_a_users_program(program, is_ours):
    code = f"import sys; sys.argv[0] = {program!r}; import peer.cli; raise KeyboardInterrupt"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert (done.stderr == "stopped by Ctrl-C\n") == is_ours
