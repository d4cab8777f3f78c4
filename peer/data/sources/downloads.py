"""Downloads of the data sets that a plan can name: mirrors, checksums, sizes.

pooch checks a file and puts it in place only when it is whole. What a mirror sends goes through a
part file: an interrupted download continues there, and no more bytes than the file has are taken.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from peer.base.user_code import first_line
from peer.errors import UserError, install
from peer.system.files import move

PARTS = 1 << 16
"""Bytes taken at a time: a connection that breaks off loses at most so many."""
TIMEOUT = 30.0
ATTEMPTS = 3
"""Attempts at each mirror; each continues where the last one ended."""

Progress = Callable[[str, int, int], None]
"""Told a file's name, its bytes so far, and its size."""


class Remote(NamedTuple):
    """A file of a data set: its name, its size in bytes, and its checksum as pooch writes it."""

    name: str
    size: int
    checksum: str


class RemoteDataSet(NamedTuple):
    """Where a data set comes from. `members`: the files to take out of an archive."""

    mirrors: tuple[str, ...]
    files: tuple[Remote, ...]
    origin: str
    members: tuple[str, ...] = ()


SOURCES: dict[str, RemoteDataSet] = {
    "mnist": RemoteDataSet(
        (
            "https://ossci-datasets.s3.amazonaws.com/mnist/",
            "https://storage.googleapis.com/cvdf-datasets/mnist/",
        ),
        (
            Remote("train-images-idx3-ubyte.gz", 9912422, "md5:f68b3c2dcbeaaa9fbdd348bbdeb94873"),
            Remote("train-labels-idx1-ubyte.gz", 28881, "md5:d53e105ee54ea40749a09fcbcd1e9432"),
            Remote("t10k-images-idx3-ubyte.gz", 1648877, "md5:9fb629c4189551a2d022fa330f9573f3"),
            Remote("t10k-labels-idx1-ubyte.gz", 4542, "md5:ec29112dd5afa0611ce80d1b7f02629c"),
        ),
        "LeCun, Cortes and Burges 1998",
    ),
    "fashion-mnist": RemoteDataSet(
        ("http://fashion-mnist.s3-website.eu-central-1.amazonaws.com/",),
        (
            Remote("train-images-idx3-ubyte.gz", 26421880, "md5:8d4fb7e6c68d591d4c3dfef9ec88bf0d"),
            Remote("train-labels-idx1-ubyte.gz", 29515, "md5:25c81989df183df01b3e8a0aad5dffbe"),
            Remote("t10k-images-idx3-ubyte.gz", 4422102, "md5:bef4ecab320f06d8554ea6380940ec79"),
            Remote("t10k-labels-idx1-ubyte.gz", 5148, "md5:bb300cfdad3c16e7a12a480ee83cd310"),
        ),
        "Xiao, Rasul and Vollgraf 2017, MIT licence",
    ),
    "cifar10": RemoteDataSet(
        ("https://www.cs.toronto.edu/~kriz/",),
        (Remote("cifar-10-binary.tar.gz", 170052171, "md5:c32a1d4ab5d03f1284b67883e8d87530"),),
        "Krizhevsky 2009",
        tuple(
            f"cifar-10-batches-bin/{name}.bin"
            for name in (*(f"data_batch_{part}" for part in range(1, 6)), "test_batch")
        ),
    ),
}
"""The data sets that can be downloaded. One more is an entry here."""


def fetch_hint(name: str) -> str:
    """Return the command that downloads a data set."""
    return f"simulate data fetch {name}"


def fetch(name: str, folder: Path, progress: Progress | None = None) -> list[Path]:
    """Download a data set into a folder, unless it is there, and return its files.

    Raises UserError for an unknown name, without pooch, or when no mirror gives the right bytes.
    """
    if name not in SOURCES:
        raise UserError(f"there is no data set {name} to fetch", f"choose of {', '.join(SOURCES)}")
    try:
        import pooch
    except ImportError:
        raise UserError(
            "fetching data needs pooch, which is not installed", install("data")
        ) from None
    pooch.get_logger().setLevel("ERROR")
    source = SOURCES[name]
    files = [_fetch_file(pooch, source, remote, folder, progress) for remote in source.files]
    if not source.members:
        return files
    unpack = pooch.Untar(members=[*source.members], extract_dir=".")
    return [Path(path) for path in unpack(str(files[0]), "fetch", None)]


def _fetch_file(
    pooch: Any, source: RemoteDataSet, remote: Remote, folder: Path, progress: Progress | None
) -> Path:
    import requests

    part = folder / f"{remote.name}.part"
    failures = []
    for mirror in source.mirrors:
        for _ in range(ATTEMPTS):
            download = _Download(part, remote, progress)
            try:
                return Path(
                    pooch.retrieve(
                        mirror + remote.name, remote.checksum, remote.name, folder,
                        downloader=download,
                    )
                )  # fmt: skip
            except (requests.RequestException, ConnectionError, TimeoutError, ValueError) as error:
                failures.append(f"{mirror}: {first_line(error)}")
                if isinstance(error, ValueError):  # the wrong bytes: none of them are kept
                    part.unlink(missing_ok=True)
    raise UserError(
        f"cannot fetch {remote.name}: {failures[-1]}",
        f"put the file into {folder} yourself ({source.origin})",
    )


class _Download:
    """Downloads one file for pooch, by way of the part file that it continues."""

    def __init__(self, part: Path, remote: Remote, progress: Progress | None) -> None:
        self._part, self._remote, self._progress = part, remote, progress

    def __call__(self, url: str, output: str, _pooch: object) -> None:
        """Leave the file at `output`. Raises ValueError when it is longer than it should be."""
        import requests

        have = self._part.stat().st_size if self._part.exists() else 0
        if have < self._remote.size:
            headers = {"Range": f"bytes={have}-"} if have else {}
            with requests.get(url, headers=headers, stream=True, timeout=TIMEOUT) as reply:
                reply.raise_for_status()
                with self._part.open(
                    "ab" if reply.status_code == requests.codes.partial else "wb"
                ) as file:
                    for chunk in reply.iter_content(PARTS):
                        file.write(chunk)
                        if file.tell() > self._remote.size:
                            raise ValueError(f"more than the {self._remote.size} bytes of the file")
                        if self._progress is not None:
                            self._progress(self._remote.name, file.tell(), self._remote.size)
                    if file.tell() < self._remote.size:
                        raise ConnectionError(f"it ended after {file.tell()} bytes")
        move(self._part, Path(output))
