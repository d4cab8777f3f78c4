"""A dry run reads and spares the user's files where no link can be made, as on Windows."""

import subprocess
import sys

import pytest

from tests.peer.system.helpers import VARIABLES

PROGRAM = """
import os, sys
from pathlib import Path
from peer.base.dry import mirror
from peer.base.dry.diversion import Diversion

def refuse(*_, **__):
    raise PermissionError("a required privilege is not held")

os.symlink = refuse
mirror.MOST_BYTES = 0  # nothing is copied at first
app, scratch = map(Path, sys.argv[1:])
copy = mirror.Mirror(scratch / "root", [app])
copy.refresh()
os.chdir(copy.of(app))
diversion = Diversion(copy, [scratch])
diversion.begin()

assert sorted(os.listdir()) == [".cache", "gone.txt", "large.txt"]
assert os.listdir(".cache") == ["deep.txt"]
assert os.path.getsize("large.txt") == 5
for path, text in ("large.txt", "large"), (".cache/deep.txt", "deep"), ("../beside.txt", "beside"):
    for named in (Path(path), Path(os.path.normpath(app / path))):
        assert named.read_text() == text, named
    with open(path, "a") as file:
        file.write("!")
    for named in (Path(path), Path(os.path.normpath(app / path))):
        assert named.read_text() == text + "!", named
os.remove("gone.txt")
assert not os.path.exists(app / "gone.txt")
Path("new.txt").write_text("new")
with diversion.paused():
    assert [*copy.new_paths()] == [app / "new.txt"]
assert copy.as_real(f"in {Path.cwd()}") == f"in {app}"
"""


@pytest.mark.quick
def test_files_behind_stand_ins_are_read_and_never_changed(tmp_path):
    user, scratch = tmp_path.resolve() / "user", tmp_path.resolve() / "scratch"
    names = ("app/large.txt", "app/gone.txt", "app/.cache/deep.txt", "beside.txt")
    files = {user / name for name in names}
    scratch.mkdir()
    for file in files:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(file.stem)
    command = [sys.executable, "-c", PROGRAM, user / "app", scratch]
    done = subprocess.run(command, env=VARIABLES, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert {file for file in user.rglob("*") if file.is_file()} == files
    assert all(file.read_text() == file.stem for file in files)
