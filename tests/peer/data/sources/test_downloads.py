"""Downloads from a server that breaks off, lies about lengths, and serves wrong bytes."""

from __future__ import annotations

import hashlib
import io
import tarfile
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from peer.data.sources import downloads
from peer.data.sources.downloads import PARTS, Remote, RemoteDataSet, fetch
from peer.errors import UserError, install

pytest.importorskip("pooch")
CONTENT = bytes(range(256)) * 4000


class Server(ThreadingHTTPServer):
    """Serves CONTENT; `behaviour` says what it does wrong, `asked` which ranges were asked for."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.behaviour = ""
        self.content = CONTENT
        self.asked: list[str | None] = []

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_port}/"


class Handler(BaseHTTPRequestHandler):
    server: Server

    def do_GET(self) -> None:
        server, span = self.server, self.headers.get("Range")
        server.asked.append(span)
        if server.behaviour == "missing":
            self.send_error(404)
            return
        content = server.content
        if server.behaviour == "wrong":
            content = bytes(len(content))
        if server.behaviour == "endless":
            self.send_response(200)
            self.end_headers()
            for _ in range(100):
                self.wfile.write(bytes(1 << 16))
            return
        start = int(span.removeprefix("bytes=").removesuffix("-")) if span else 0
        part = content[start:]
        self.send_response(206 if span else 200)
        self.send_header(
            "Content-Length", str(len(part) * (2 if server.behaviour == "long" else 1))
        )
        self.end_headers()
        if server.behaviour == "breaks" and len(server.asked) < 3:
            part = part[: len(part) // 2]
        self.wfile.write(part)

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def server() -> Iterator[Server]:
    made = Server()
    thread = threading.Thread(target=made.serve_forever, args=[0.01], name="mirror")
    thread.start()
    yield made
    made.shutdown()
    thread.join()
    made.server_close()


def offer(monkeypatch: pytest.MonkeyPatch, *mirrors: str, content: bytes = CONTENT) -> None:
    checksum = f"md5:{hashlib.md5(content, usedforsecurity=False).hexdigest()}"
    source = RemoteDataSet(mirrors, (Remote("data.bin", len(content), checksum),), "the test")
    monkeypatch.setitem(downloads.SOURCES, "some", source)


def test_a_download_that_breaks_off_continues_where_it_ended(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.behaviour = "breaks"
    offer(monkeypatch, server.url)
    told: list[tuple[str, int, int]] = []
    (file,) = fetch("some", tmp_path, lambda *progress: told.append(progress))
    assert file.read_bytes() == CONTENT
    first, *later = server.asked
    assert first is None
    starts = [int(span.removeprefix("bytes=").removesuffix("-")) for span in later if span]
    assert len(starts) == 2
    assert len(CONTENT) // 2 - PARTS <= starts[0] < starts[1]
    assert told[-1] == ("data.bin", len(CONTENT), len(CONTENT))
    assert [path.name for path in tmp_path.iterdir()] == ["data.bin"]
    server.asked.clear()
    assert fetch("some", tmp_path) == [file]
    assert not server.asked


@pytest.mark.parametrize("behaviour", ["wrong", "endless", "missing", "long"])
def test_nothing_wrong_is_kept_and_the_next_mirror_is_tried(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, behaviour: str
) -> None:
    server.behaviour = behaviour
    offer(monkeypatch, server.url)
    if behaviour != "long":  # it has all bytes before it is found to lie
        with pytest.raises(UserError, match=r"cannot fetch data\.bin") as raised:
            fetch("some", tmp_path)
        assert str(tmp_path) in raised.value.hint
        assert not (tmp_path / "data.bin").exists()
    good = Server()
    thread = threading.Thread(target=good.serve_forever, args=[0.01], name="good-mirror")
    thread.start()
    try:
        offer(monkeypatch, server.url, good.url)
        (file,) = fetch("some", tmp_path)
        assert file.read_bytes() == CONTENT
    finally:
        good.shutdown()
        thread.join()
        good.server_close()


def test_nobody_listens(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    offer(monkeypatch, "http://127.0.0.1:9/")
    with pytest.raises(UserError, match=r"cannot fetch data\.bin"):
        fetch("some", tmp_path)


def test_an_archive_gives_the_files_that_are_wanted_alone(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for name in ("inner/wanted.bin", "../evil.bin", "inner/other.bin"):
            entry = tarfile.TarInfo(name)
            entry.size = 3
            archive.addfile(entry, io.BytesIO(b"abc"))
    server.content = packed.getvalue()
    offer(monkeypatch, server.url, content=server.content)
    source = downloads.SOURCES["some"]._replace(members=("inner/wanted.bin",))
    remote = source.files[0]._replace(name="data.tar.gz")
    monkeypatch.setitem(downloads.SOURCES, "some", source._replace(files=(remote,)))
    folder = tmp_path / "data"
    fetch("some", folder)
    assert sorted(path.name for path in folder.rglob("*.bin")) == ["wanted.bin"]
    assert not (tmp_path / "evil.bin").exists()


def test_an_unknown_name_and_a_missing_library_are_mistakes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(UserError, match="there is no data set nothing to fetch"):
        fetch("nothing", tmp_path)
    monkeypatch.setitem(__import__("sys").modules, "pooch", None)
    with pytest.raises(UserError, match="needs pooch") as raised:
        fetch("mnist", tmp_path)
    assert raised.value.hint == install("data")
