"""What `make dist` makes: a wheel and a source archive that install and run anywhere."""

from __future__ import annotations

import subprocess
import sys
import sysconfig
import venv
import zipfile
from pathlib import Path

import pytest

pytest.importorskip("build")
pytest.importorskip("twine")

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]


def wheel(folder: Path) -> Path:
    (found,) = folder.glob("*.whl")
    return found


def test_twine_has_nothing_to_say(made: Path) -> None:
    files = [str(file) for file in made.iterdir()]
    assert len(files) == 2
    check = [sys.executable, "-m", "twine", "check", "--strict", *files]
    done = subprocess.run(check, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


def test_the_wheel_has_what_a_run_needs_and_no_tests(made: Path) -> None:
    names = set(zipfile.ZipFile(wheel(made)).namelist())
    for needed in (
        "panmesh.py", "peer/py.typed", "bootstrap/py.typed", "simulations/py.typed",
        "simulations/plans/demo.toml", "simulations/scenarios/built_in/churn.toml",
    ):  # fmt: skip
        assert needed in names
    assert any(name.startswith("simulations/reports/templates/") for name in names)
    tops = {name.partition("/")[0] for name in names if ".dist-info" not in name}
    assert tops == {"panmesh.py", "peer", "bootstrap", "simulations"}


def test_the_source_archive_makes_the_same_wheel(made: Path, tmp_path: Path) -> None:
    (archive,) = made.glob("*.tar.gz")
    subprocess.run(["tar", "-xzf", archive, "-C", tmp_path], check=True)
    (source,) = tmp_path.iterdir()
    build = [sys.executable, "-m", "build", "--wheel", "--outdir", str(tmp_path / "out")]
    subprocess.run([*build, str(source)], check=True, stdout=subprocess.DEVNULL)
    contents = [
        {own.filename: own.CRC for own in zipfile.ZipFile(file).infolist()}
        for file in (wheel(made), wheel(tmp_path / "out"))
    ]
    for own in contents:  # which names the tool that has made it
        for name in [name for name in own if name.endswith(("RECORD", "WHEEL"))]:
            del own[name]
    assert contents[0] == contents[1]


def test_it_runs_where_there_is_no_checkout(made: Path, tmp_path: Path) -> None:
    """In an environment of its own, whose dependencies are this one's: torch takes minutes."""
    home, empty = tmp_path / "venv", tmp_path / "empty"
    venv.create(home, with_pip=True)
    empty.mkdir()
    python = home / "bin" / "python"
    install = [str(python), "-m", "pip", "install", "--quiet", "--no-deps", str(wheel(made))]
    subprocess.run(install, check=True)
    inner = subprocess.check_output(
        [python, "-c", "import sysconfig; print(sysconfig.get_path('purelib'))"], text=True
    ).strip()
    # As data of a path file, the editable panmesh of this environment is not looked up.
    Path(inner, "others.pth").write_text(sysconfig.get_path("purelib") + "\n", encoding="utf-8")

    def run(*command: str) -> str:
        done = subprocess.run(
            [home / "bin" / command[0], *command[1:]],
            cwd=empty, capture_output=True, text=True, timeout=300, check=False,
        )  # fmt: skip
        assert done.returncode == 0, done.stderr
        return done.stdout

    where = subprocess.check_output(
        [python, "-c", "import peer; print(peer.__file__)"], cwd=empty, text=True
    )
    assert where.startswith(inner)
    assert run("peer", "--version").startswith("panmesh ")
    assert "panmesh" in run("bootstrap", "--version")
    run("simulate", "demo", "--rounds", "3", "--out", "demo", "--no-open")
    assert (empty / "demo" / "summary.json").exists()
