"""Files that people name and write: homes, encodings, and outputs that are whole or not there."""

from __future__ import annotations

import os
import pwd
import sys
from pathlib import Path

import pytest

from peer.base.files.secrets import read_secret
from peer.base.files.user_files import lines_of, text_of, user_path, user_text, write_output
from peer.data.dataset.classes import ClassPlan
from peer.data.sources.registry import parse_spec
from peer.errors import UserError
from peer.network.security.membership_file import MembershipFile, found
from peer.plan import Plan
from simulations.scenarios.spec.scenario import is_scenario, load

MARK = b"\xef\xbb\xbf"
PLAN = Plan(n=2, name="mine")


@pytest.fixture
def homeless(monkeypatch: pytest.MonkeyPatch) -> None:
    """A user without HOME and without an entry in the system's list, as in many containers."""

    def unknown(*_: object) -> None:
        raise KeyError

    monkeypatch.delenv("HOME", raising=False)
    monkeypatch.setattr(pwd, "getpwuid", unknown)
    monkeypatch.setattr(pwd, "getpwnam", unknown)


def test_home_is_put_in_full(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/me")
    assert user_path("~/plan.toml") == Path("/home/me/plan.toml")
    assert user_path(Path("a/~b")) == Path("a/~b")
    assert (user_text("~/a*.csv"), user_text("./a")) == ("/home/me/a*.csv", "./a")


@pytest.mark.usefixtures("homeless")
def test_without_a_home_one_line() -> None:
    with pytest.raises(UserError, match="this user has no home") as refused:
        user_path("~/plan.toml")
    assert "HOME" in refused.value.hint
    assert user_path("plan.toml") == Path("plan.toml")


def test_a_byte_order_mark_is_no_part_of_a_text(tmp_path: Path) -> None:
    plan = tmp_path / "plan.toml"
    plan.write_bytes(MARK + PLAN.to_toml().encode())
    assert Plan.load(plan) == PLAN
    scenario = tmp_path / "scenario.toml"
    scenario.write_bytes(MARK + b'plan = "plan.toml"\n[topology]\nkind = "complete"\n')
    assert is_scenario(scenario)
    assert load(scenario).plan == PLAN
    file = tmp_path / "federation.toml"
    federation = found(file, tmp_path, token=True)
    file.write_bytes(MARK + file.read_bytes())
    assert MembershipFile.load(file) == federation
    secret = tmp_path / "secret"
    secret.write_bytes(MARK + b"hunter2\r\n")
    secret.chmod(0o600)
    assert read_secret(secret) == b"hunter2"


@pytest.mark.parametrize(
    ("content", "what"),
    [
        (PLAN.to_toml().encode("utf-16-be"), "line 1: a NUL character is no text"),
        (b'# caf\x81\nname = "mine"\n', "is neither Unicode nor cp1252 text"),
    ],
)
def test_other_encodings_are_refused(tmp_path: Path, content: bytes, what: str) -> None:
    for name, read in {
        "plan": Plan.load,
        "scenario": load,
        "federation": MembershipFile.load,
    }.items():
        file = tmp_path / name
        file.write_bytes(content)
        file.chmod(0o600)
        with pytest.raises(UserError, match=what) as refused:
            read(file)
        assert (str(file) in refused.value.message, refused.value.hint) == (
            True,
            "save it as UTF-8",
        )


@pytest.mark.parametrize("encoding", ["utf-16", "cp1252"])
def test_a_plan_is_read_as_windows_saves_it(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "plan.toml"
    file.write_text("# café\n" + PLAN.to_toml(), encoding=encoding, newline="\r\n")
    assert Plan.load(file) == PLAN


@pytest.mark.parametrize("text", ["", "a", "a\n", "\n\na\r\n\rb\x0cc\u2028\nd"])
def test_lines_end_where_python_ends_them(tmp_path: Path, text: str) -> None:
    (tmp_path / "text").write_bytes(text.encode())
    assert [*lines_of(tmp_path / "text", "the text", limit=100)] == text.splitlines()


def test_a_text_has_a_limit(tmp_path: Path) -> None:
    file = tmp_path / "text"
    file.write_text("12345")
    assert text_of(file, "the text", limit=5) == "12345"
    with pytest.raises(UserError, match=r"the text .* is longer than 4 bytes"):
        text_of(file, "the text", limit=4)


def test_an_output_is_whole_or_not_there(tmp_path: Path) -> None:
    target, link = tmp_path / "out.txt", tmp_path / "link"
    link.symlink_to(target)
    write_output(link, "first")
    write_output(link, "second")
    assert (target.read_text(), link.is_symlink()) == ("second", True)
    device = os.stat("/dev/null")  # noqa: PTH116
    write_output(Path("/dev/null"), "gone")
    assert os.path.samestat(device, os.stat("/dev/null"))  # noqa: PTH116
    if sys.platform == "linux":  # macOS has no /dev/full
        with pytest.raises(UserError, match="No space left on device"):
            write_output(Path("/dev/full"), "too much")
    with pytest.raises(UserError, match="Is a directory"):
        write_output(tmp_path, "nowhere")
    with pytest.raises(UserError, match=r"there is no folder .*missing"):
        write_output(tmp_path / "missing" / "out", "nowhere")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["link", "out.txt"]


def test_a_federation_that_cannot_be_made_leaves_nothing(tmp_path: Path) -> None:
    taken = tmp_path / "federation.toml"
    taken.write_text("mine")
    with pytest.raises(UserError, match="exists"):
        found(taken, tmp_path / "keys", token=True)
    assert list((tmp_path / "keys").iterdir()) == []


def test_every_path_of_a_specification_of_data_is_put_in_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    for spec, files in {
        "csv:~/a.csv|~/b/*.csv#label=y": ("a.csv", "b/*.csv"),
        "npz:~/a.npz": ("a.npz",),
        "images:~/a": ("a",),
        "text:~/a.txt#vocabulary=~/words": ("a.txt",),
        "mnist:~/mnist": ("mnist",),
    }.items():
        _, request = parse_spec(spec, ClassPlan())
        assert request.parts == tuple(str(tmp_path / file) for file in files)
        if len(files) == 1:
            assert request.argument == request.parts[0]
        assert request.options.get("vocabulary", f"{tmp_path}/words") == f"{tmp_path}/words"
