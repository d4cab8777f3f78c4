"""What the tests of a deployment start from: real federations, and the packages of this tree."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.peer.conftest import federation

__all__ = ["federation"]

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="session")
def made(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the folder of the packages, made of a copy of what git does not ignore."""
    source, out = tmp_path_factory.mktemp("source"), tmp_path_factory.mktemp("dist")
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listing, cwd=ROOT, text=True).split("\0"):
        if (ROOT / name).is_file():
            (source / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, source / name)
    build = [sys.executable, "-m", "build", "--outdir", str(out), str(source)]
    build += ["--dependency-constraints-txt", str(ROOT / "lock.txt")]
    subprocess.run(build, check=True, stdout=subprocess.DEVNULL)
    return out
