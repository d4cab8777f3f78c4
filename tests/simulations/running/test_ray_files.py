"""What of a user's folder goes to Ray's nodes. No cluster is started."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from zipfile import ZipFile

import pytest

from peer.base.sources import Sources
from peer.errors import UserError
from simulations.running import ray_files
from simulations.running.ray_files import Selection
from simulations.running.ray_project import project_folders, runtime_environment
from tests.simulations.running.own_project import write

pytest.importorskip("ray")


def sent(folder: Path) -> set[str]:
    selection = Selection()
    selection.add(folder)
    return {str(path.relative_to(folder)) for path in selection.sent}


def test_the_archive_has_code_and_data_but_no_secret_environment_or_output(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    here = tmp_path / "project"
    wanted = dict.fromkeys(["own.py", "src/a/secrets.py", "data/0.npz", "tokenizer.json"], "")
    wanted["a.egg-info/entry_points.txt"] = ""
    names = ".env node.pem credentials.json federation.toml old.pt mine.csv run/metrics.jsonl"
    withheld = dict.fromkeys([*names.split(), "state/identity.json", "state/model.json"], "") | {
        ".gitignore": "# weights\n\n*.pt\n*.egg-info/\n",
        ".rayignore": "large/\n",
        "deploy": "-----BEGIN OPENSSH PRIVATE KEY-----",
        "mail.txt": "panmesh1" + "a" * 60,
    }
    absent = ["env/pyvenv.cfg", "env/a.py", ".git/config", "large/a", "out/cells/a/plan.toml"]
    write(here, wanted | withheld | dict.fromkeys(absent, ""))
    (here / "federation.toml").chmod(0o600)
    (here / "data/loop").symlink_to(here)
    monkeypatch.chdir(here)
    monkeypatch.syspath_prepend(here / "src")
    environment = runtime_environment([here], Sources("mine.csv#label=y"), tmp_path)
    with ZipFile(environment["working_dir"]) as archive:
        first, *files = (name for name in archive.namelist() if not name.endswith("/"))
        layout = json.loads(archive.read(first))
    assert {name.partition(f"{here}/")[2] for name in files} == wanted.keys()
    assert layout["withheld"].keys() == {str(here / name) for name in withheld}
    assert layout["searched_first"][0] == str(here / "src")


def test_a_line_sends_an_ignored_folder_but_a_secret_needs_its_whole_path(tmp_path: Path) -> None:
    files = dict.fromkeys(["data/a.npz", "data/a.pem", "data/token.txt", "own.py"], "")
    write(tmp_path, files | {".gitignore": "/data/\n"})
    assert sent(tmp_path) == {"own.py"}
    write(tmp_path, {".rayignore": "!data/\n!data/token.txt\n"})
    assert sent(tmp_path) == {"own.py", "data/a.npz", "data/token.txt"}


@pytest.mark.parametrize("limit", ["MOST_BYTES", "MOST_FILES"])
def test_too_large_a_folder_is_refused_by_its_largest_part(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(ray_files, limit, 3)
    write(tmp_path, {"own.py": "1"} | {f"photos/{name}": "1" for name in "abc"})
    with pytest.raises(UserError, match=r"too much to send.*largest part is photos"):
        sent(tmp_path)
    write(tmp_path, {".rayignore": "photos"})
    assert sent(tmp_path) == {"own.py"}


def test_a_home_is_not_sent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest.raises(UserError, match="would send all of"):
        sent(tmp_path)


@pytest.mark.parametrize("obstacle", ["home", "size", "git"])
def test_imported_modules_are_sent_where_their_folder_is_not(tmp_path, monkeypatch, obstacle):
    here = tmp_path / "here"
    code = {"my_rule.py": "import my_parts", "my_parts/__init__.py": "", "my_parts/words.txt": ""}
    write(here, code | {"photos/a": "1" * 100})
    if obstacle == "home":
        monkeypatch.setenv("HOME", str(here))
    elif obstacle == "size":
        monkeypatch.setattr(ray_files, "MOST_BYTES", 50)
    else:
        write(here, {".gitignore": "*.py\nphotos"})
    monkeypatch.chdir(here)
    monkeypatch.syspath_prepend(here)
    try:
        folders = project_folders(["my_rule"], Sources())
        environment = runtime_environment(folders, Sources(), tmp_path)
    finally:
        del sys.modules["my_rule"], sys.modules["my_parts"]
    with ZipFile(environment["working_dir"]) as archive:
        _, *files = (name for name in archive.namelist() if not name.endswith("/"))
    assert {name.partition(f"{here}/")[2] for name in files} == code.keys()


def test_installed_modules_need_no_folder() -> None:
    assert project_folders(["numpy", "json", "peer.errors"], Sources("mine.csv")) == []
