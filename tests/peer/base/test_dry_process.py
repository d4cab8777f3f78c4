"""The process of a dry run: its mirror, its errors, and its end."""

import gc
import os
import shutil  # noqa: F401 - for `evaluated`
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import numpy as np  # noqa: F401 - for `evaluated`
import psutil
import pytest

from peer.base.dry import mirror
from peer.base.dry.mirror import Mirror
from peer.base.dry.process import DryProcess
from peer.base.logs import collected_warnings, warn_once
from peer.errors import UserError


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path, monkeypatch):
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")


def itself(surroundings):
    return surroundings


def evaluated(surroundings, text):
    return eval(text)


def refuse(_):
    warn_once("a note from there")
    raise UserError(f"cannot read {Path.cwd()}", "a hint") from KeyError("key")


@pytest.fixture
def process():
    return DryProcess(itself, [])


def test_it_sees_changes_once_it_is_told_and_keeps_its_own(process):
    Path("real").write_text("1")
    Path("gone").touch()
    process.call(evaluated, "Path('own').write_text('dry')")
    Path("real").write_text("22")
    Path("gone").unlink()
    Path("new").write_text("3")
    process.note_changes()
    seen = process.call(evaluated, "{file.name: file.read_text() for file in Path().iterdir()}")
    assert seen == {"real": "22", "new": "3", "own": "dry"}
    assert not Path("own").exists()


NEW_FOLDER = [
    "os.makedirs(new)",
    "np.savetxt(f'{new}/a.csv', [1])",
    "shutil.copy2(f'{new}/a.csv', f'{new}/b.csv')",
    "shutil.copytree(new, f'{new}2')",
    "shutil.unpack_archive(shutil.make_archive(new, 'gztar', f'{new}2'), f'{new}3')",
    "os.makedirs(new, exist_ok=True)",
    "next(Path(new).glob('a*'))",
    "shutil.disk_usage(new)",
    "Path(new).resolve(strict=True)",
]


def test_python_s_functions_work_in_a_new_absolute_folder(process, tmp_path):
    (far := tmp_path / "far" / "away").mkdir(parents=True)
    for text in NEW_FOLDER:
        process.call(evaluated, f"(lambda new: {text} and None)('{far}/new')")
    assert process.call(evaluated, f"np.loadtxt('{far}/new3/b.csv')") == 1
    assert not [*far.iterdir()]


def test_errors_and_warnings_arrive_with_real_paths(process):
    with collected_warnings() as notes, pytest.raises(UserError) as caught:
        process.call(refuse)
    assert (caught.value.message, caught.value.hint) == (f"cannot read {Path.cwd()}", "a hint")
    assert "KeyError" in str(caught.value.__cause__)
    assert notes == ["a note from there"]


def test_an_end_of_the_process_is_one_line_and_the_next_call_starts_anew(process):
    with pytest.raises(UserError, match="has ended: last words"):
        process.call(evaluated, "print('last words', file=sys.stderr, flush=True) or os._exit(3)")
    assert process.call(evaluated, "1 + 1") == 2


def test_what_cannot_be_pickled_is_refused_and_never_forked():
    lock = threading.Lock()
    with pytest.raises(UserError, match="cannot send your code to a new process"):
        DryProcess(lambda _: lock, []).call(evaluated, "1")


def test_a_first_download_lands_in_the_real_cache(process, tmp_path, monkeypatch):
    monkeypatch.setenv("HF_HOME", str(cache := tmp_path / "new" / "cache"))
    process.call(evaluated, "Path(os.environ['HF_HOME'], 'weights').write_text('1')")
    assert (cache / "weights").exists()


def test_nothing_is_left_of_a_process_that_nobody_holds():
    process = DryProcess(itself, [])
    pid, folder = process.call(evaluated, "os.getpid(), surroundings.folder")
    del process
    gc.collect()
    assert (psutil.pid_exists(pid), folder.exists()) == (False, False)


def test_a_busy_process_ends_with_its_killed_parent():
    program = f"""
from {__name__} import *
process = DryProcess(itself, [])
print(*process.call(evaluated, "os.getpid(), surroundings.folder"), flush=True)
process.call(evaluated, "time.sleep(600)")
"""
    variables = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    command = [sys.executable, "-c", program]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=variables) as parent:
        pid, folder = parent.stdout.readline().split()
        child = psutil.Process(int(pid))
        parent.send_signal(signal.SIGKILL)
    deadline = time.monotonic() + 30
    while child.is_running() and child.status() != psutil.STATUS_ZOMBIE:
        assert time.monotonic() < deadline
        time.sleep(0.05)
    assert not Path(folder).exists()


def test_large_files_crowded_folders_and_states_are_only_linked(tmp_path, monkeypatch):
    monkeypatch.setattr(mirror, "MOST_BYTES", 10)
    monkeypatch.setattr(mirror, "MOST_ENTRIES", 20)
    files = {"large": 11, "small": 5, "code.py": 50, "state/identity.json": 1, "few/a": 1}
    for name, size in (files | {f"crowded/{number}": 0 for number in range(30)}).items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_bytes(b"x" * size)
    mirrored = Mirror(tmp_path / "root", [Path.cwd()])
    mirrored.refresh()
    links = {path.name for path in mirrored.of(Path.cwd()).iterdir() if path.is_symlink()}
    assert links == {"large", "state", "crowded"}
    mirrored.writable(Path("large").absolute()).write_bytes(b"dry")
    assert Path("large").stat().st_size == 11
