"""Fetch the public data from the repositories that hold them, each at a fixed commit."""

import subprocess
import tempfile
from pathlib import Path
from typing import NamedTuple


class Source(NamedTuple):
    """A folder of a repository on GitHub."""

    repository: str
    commit: str
    folder: str


def fetched(source: Source, downloads: Path) -> Path:
    """Return the source's folder, which is DOWNLOADS/NAME/FOLDER for the repository OWNER/NAME.

    Git fetches it unless DOWNLOADS/NAME exists, so a copy that you have put there is used as it
    is. Raises CalledProcessError if git fails.
    """
    clone = downloads / source.repository.partition("/")[2]
    if not clone.exists():
        downloads.mkdir(parents=True, exist_ok=True)
        # Half a download must not pass for a whole one in the next run.
        with tempfile.TemporaryDirectory(dir=downloads) as scratch:
            partial = Path(scratch, clone.name)
            address = f"https://github.com/{source.repository}"
            _git("clone", "--filter=blob:none", "--no-checkout", address, partial)
            _git("-C", partial, "sparse-checkout", "set", source.folder)
            _git("-C", partial, "checkout", "--detach", source.commit)
            partial.rename(clone)
    return clone / source.folder


def _git(*arguments: str | Path) -> None:
    subprocess.run(["git", *arguments], check=True)  # noqa: S607
