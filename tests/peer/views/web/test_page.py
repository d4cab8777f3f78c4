"""The page of recorded runs in a real browser, and the commands that serve it."""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket as sockets
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from peer.metrics.rows import MetricRow, TopologyRow
from peer.plan import Plan
from peer.storage.run_directory import COMPARISON, write_json
from peer.storage.runs.writer import RunWriter
from simulations.reports.html import Page, write_page
from simulations.reports.latex import Sheet
from simulations.running.launcher import free_port
from tests.support.live_federation import small, wait_for
from tests.support.site_runs import NAMES, site_plan
from tests.support.verdict_runs import verdict_run

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")

needs_browser = pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")


@contextmanager
def served(*command: str) -> Iterator[str]:
    """Run a command that serves a page, and yield the address that it names."""
    process = subprocess.Popen(
        [sys.executable, "-m", *command], stderr=subprocess.PIPE, text=True, env=os.environ
    )
    try:
        assert process.stderr is not None
        for line in process.stderr:
            if "the page is at" in line:
                yield line.split()[-1]
                break
        else:
            raise AssertionError("no page was served")
    finally:
        process.terminate()
        process.wait(20)


@contextmanager
def launched() -> Iterator[Any]:
    """Yield a browser. Playwright holds this thread's event loop meanwhile."""
    playwright = pytest.importorskip("playwright.sync_api")
    with playwright.sync_playwright() as started:
        found = started.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])
        yield found
        found.close()


@pytest.fixture(scope="module")
def shared_browser() -> Iterator[Any]:
    with launched() as found:
        yield found


@pytest.fixture
def browser(shared_browser: Any) -> Iterator[Any]:
    """A browser without pages. To launch one takes as long as most of these tests."""
    yield shared_browser
    for context in shared_browser.contexts:
        context.close()


NOTES = {
    "similarities": {"1": 0.11, "2": 0.1, "4": 0.52},
    "gaussians": [[0.5, 0.02, 0.3], [0.1, 0.02, 0.7]],
}


def record(folder: Path, plan: Plan, *, accuracy: float = 0.5) -> Path:
    """Write a run directory of all rounds."""
    with RunWriter(folder, plan) as writer:
        for t in range(1, plan.rounds + 1):
            for i in range(plan.n):
                others = [j for j in range(plan.n) if j != i and j % 4 == i % 4]
                place = {"t": t, "index": i, "cluster": i % 4}
                row = MetricRow(
                    **place, accuracy=accuracy + t / 1000, precision=1.0, recall=0.5,
                    bag_size=len(others), payload_received=1000 * t, notes=NOTES,
                )  # fmt: skip
                writer.append(row, TopologyRow(**place, neighbours=others[:3], bag=others))
        writer.write_summary(wall_s=1.0)
    return folder


def get(url: str, **headers: str) -> int:
    """Return the status of a request."""
    try:
        with urllib.request.urlopen(urllib.request.Request(url, headers=headers)) as answer:
            return int(answer.status)
    except urllib.error.HTTPError as error:
        return error.code


def series(page: Any, chart: int) -> Any:
    """Return the series that a visible chart of the page shows, once it is drawn."""
    return page.wait_for_function(
        "n => [...document.querySelectorAll('.nicegui-echart:not(.hidden)')].map("
        "e => getElement(Number(e.id.slice(1)))?.chart?.getOption()?.series)[n]",
        arg=chart,
    ).json_value()


@needs_browser
@pytest.mark.ci
def test_recorded_runs_stand_side_by_side_and_a_peer_has_a_page(
    tmp_path: Path, browser: Any
) -> None:
    plan = small(n=8, rounds=12)
    first, second = (record(tmp_path / name, plan) for name in ("first", "second"))
    write_json(first / COMPARISON, {"local": {"curve": [[12, 0.4]]}})
    with served("simulations", "view", str(first), str(second), "--web", "127.0.0.1:0") as url:
        page = browser.new_page(viewport={"width": 390, "height": 800})
        problems: list[str] = []
        page.on("console", lambda said: said.type == "error" and problems.append(said.text))
        page.goto(url)
        page.wait_for_selector("canvas:visible")
        assert page.get_by_role("status").count() == 2
        with_baseline, without = page.locator("section").all_inner_texts()
        reached = "The peers reached a mean accuracy of 51.2\N{NO-BREAK SPACE}%"
        assert with_baseline.startswith(f"{reached}, against 40.0\N{NO-BREAK SPACE}% alone")
        assert without.startswith(reached)
        assert ["training alone is not known" in own for own in (with_baseline, without)] == [0, 1]
        assert "Precision is the share of a peer's partners" in without
        assert page.evaluate("document.documentElement.scrollWidth") <= 390
        assert len(series(page, 0)[0]["data"]) == 8
        page.get_by_text("chosen partners", exact=True).first.click()
        # Eight peers in four clusters of two: every bag is mutual, and drawn once.
        wait_for(lambda: len(series(page, 0)[0]["links"]) == 4, 60)
        page.get_by_role("link", name="3").first.click()
        page.wait_for_url("**/peer/0/3")
        page.wait_for_selector("canvas:visible")
        assert "round 12 of 12" in page.get_by_role("status").inner_text()
        own, others, points = series(page, 1)
        assert [own["name"], others["name"]] == ["own cluster", "others"]
        assert sorted(point[0] for point in points["data"]) == [0.1, 0.11, 0.52]
        assert problems == []


@pytest.mark.ci
@needs_browser
def test_no_serious_fault_of_accessibility(tmp_path: Path, browser: Any) -> None:
    axe = pytest.importorskip("axe_playwright_python.sync_playwright")
    run = record(tmp_path / "run", small(n=8, rounds=12))
    with served("simulations", "view", str(run), "--web", "127.0.0.1:0") as url:
        for scheme in ("light", "dark"):
            page = browser.new_page(color_scheme=scheme, bypass_csp=True)
            for place in (url, f"{url}peer/0/3"):
                page.goto(place)
                page.wait_for_selector("canvas:visible")
                # Colours that still fade in have less contrast.
                page.wait_for_function(
                    "() => document.getAnimations().every(own => own.playState !== 'running')"
                )
                found = axe.Axe().run(page).response["violations"]
                grave = [own for own in found if own["impact"] in ("serious", "critical")]
                assert not grave, [(own["id"], own["nodes"][0]["html"][:200]) for own in grave]


@pytest.mark.ci
@needs_browser
def test_verdicts_appear_with_the_last_round(tmp_path: Path, browser: Any) -> None:
    RunWriter(tmp_path, site_plan()).close()
    with served("simulations", "view", str(tmp_path), "--web", "127.0.0.1:0") as url:
        page = browser.new_page(viewport={"width": 390, "height": 800})
        page.goto(url)
        page.wait_for_selector("canvas:visible")
        assert not page.get_by_role("heading", name="Does the federation pay?").is_visible()
        verdict_run(tmp_path, site_plan())
        page.get_by_text("gain at 1 of 5 peers").wait_for()
        line = page.get_by_role("row").filter(has_text="2,000 worse")
        assert line.inner_text().startswith(NAMES[1])
        assert page.evaluate("document.documentElement.scrollWidth") <= 390
        page.goto(f"{url}peer/0/4")
        page.get_by_text("cannot tell (too few test rows)").wait_for()
        assert NAMES[1] in page.inner_text("dl")


@pytest.mark.ci
@needs_browser
def test_the_most_tiles_of_a_report_fit_in_one_row(tmp_path: Path, browser: Any) -> None:
    facts = [("accuracy, mean over peers", "90.7 %")] * 8
    report = Page("a run", "It is done.", "", [], facts, Sheet("", {}, [], []), [], [])
    page = browser.new_page(viewport={"width": 1280, "height": 800})
    page.goto(write_page(report, tmp_path / "report.html").as_uri())
    tops = [tile.bounding_box()["y"] for tile in page.locator(".facts div").all()]
    assert tops == tops[:1] * 8


def test_the_page_is_for_this_machine_and_for_no_other_site(tmp_path: Path) -> None:
    run = record(tmp_path / "run", small(n=4, rounds=8))
    with served("simulations", "view", str(run), "--web", "127.0.0.1:0") as url:
        assert get(url) == 200
        assert get(url, Host="evil.example") == 421
        assert get(url, Origin="http://evil.example") == 403
        assert get(f"{url}peer/0/99") == 200  # a page that says that there is none
        assert get(f"{url}peer/0/-1") in (200, 404, 422)
        socket = url.replace("http", "ws") + "_nicegui_ws/socket.io/?EIO=4&transport=websocket"
        assert opens(socket, "http://evil.example") is False
        assert opens(socket, url.rstrip("/")) is True


def opens(url: str, origin: str) -> bool:
    """Tell whether a web socket can be opened by a page of `origin`."""
    websockets = pytest.importorskip("websockets")
    from websockets.sync.client import connect

    try:
        with connect(url, origin=origin):
            return True
    except websockets.WebSocketException:
        return False


@pytest.mark.ci
def test_a_bootstrap_node_shows_its_own_page(tmp_path: Path) -> None:
    plan = tmp_path / "plan.toml"
    plan.write_text(small().to_toml(), encoding="utf-8")
    listen = f"127.0.0.1:{free_port()}"
    command = ["bootstrap", "--plan", str(plan), "--listen", listen, "--web", "127.0.0.1:0"]
    with served(*command) as url:
        assert get(url) == 200


@pytest.mark.ci
def test_a_node_that_is_done_ends_its_page_without_a_traceback(tmp_path: Path) -> None:
    plan, listen = tmp_path / "plan.toml", f"127.0.0.1:{free_port()}"
    plan.write_text(small(n=2, rounds=2, matching={}).to_toml(), encoding="utf-8")
    flags = ["--plan", str(plan), "--listen", listen, "--web", "127.0.0.1:0", "--exit-when-done"]
    command = [sys.executable, "-m", "bootstrap", *flags]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as node:
        try:
            peers = ["--bootstrap", listen, "--replicas", "2", "--state", str(tmp_path / "peers")]
            subprocess.run([sys.executable, "-m", "peer", *peers], timeout=90, check=True)
            errors = node.communicate(timeout=60)[1]
        finally:
            node.kill()
    assert node.returncode == 0
    assert "the page is at" in errors
    assert "Traceback" not in errors


@pytest.mark.ci("simulations view")
@needs_browser
@pytest.mark.parametrize("command", ["simulations view", "peer watch"])
def test_ctrl_c_ends_an_open_page_without_an_error(
    tmp_path: Path, browser: Any, command: str
) -> None:
    run = record(tmp_path / "run", small(n=4, rounds=8))
    words = [sys.executable, "-m", *command.split(), str(run), "--web", "127.0.0.1:0"]
    with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stderr is not None
            url = next(line for line in process.stderr if "the page is at" in line).split()[-1]
            page = browser.new_page()
            page.goto(url)
            page.wait_for_function("window.socket?.connected")
            process.send_signal(signal.SIGINT)
            errors = process.communicate(timeout=60)[1]
        finally:
            process.kill()
    assert process.returncode == 130
    assert "Traceback" not in errors
    assert "ERROR" not in errors


def status(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "peer", "status", *arguments],
        capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip


@pytest.mark.ci
def test_status_says_what_is_wrong_by_its_exit_code(tmp_path: Path) -> None:
    plan = small(n=4, rounds=8)
    done = status(str(record(tmp_path / "whole", plan)))
    assert done.returncode == 0
    assert "4 finished" in done.stdout
    short = record(tmp_path / "short", plan)
    rows = (short / "metrics.jsonl").read_text().splitlines()
    kept = [row for row in rows if json.loads(row)["index"] != 2]
    (short / "metrics.jsonl").write_text("".join(f"{row}\n" for row in kept))
    found = status(str(short), "--json")
    assert found.returncode == 1
    told = json.loads(found.stdout)
    assert [peer["wrong"] for peer in told["peers"]] == ["", "", "not here yet", ""]
    assert told["accuracy_mean"] == pytest.approx(0.508)


def test_beyond_loopback_it_asks_for_a_token(tmp_path: Path) -> None:
    run = record(tmp_path / "run", small(n=4, rounds=8))
    port = free_port()
    with served("simulations", "view", str(run), "--web", f"0.0.0.0:{port}") as url:
        assert "?token=" in url
        here = f"http://127.0.0.1:{port}/"
        token = url.partition("?token=")[2]
        assert get(here) == 401
        assert get(f"{here}?token={token[:-1]}") == 401
        assert get(f"{here}?token={token}") == 200
        assert get(here, Cookie=f"panmesh={token}") == 200
        for other in ('prefs={"dark": true}', "name=a b", "panmesh=old", "bare"):
            assert get(here, Cookie=f"{other}; panmesh={token}; {other}") == 200
            assert get(here, Cookie=f"{other}; xpanmesh={token}") == 401
        assert get(f"{here}_nicegui/3.0.0/static/nicegui.css") == 401
        socket = here.replace("http", "ws") + "_nicegui_ws/socket.io/?EIO=4&transport=websocket"
        assert opens(socket, here.rstrip("/")) is False
        assert opens(f"{socket}&token={token}", here.rstrip("/")) is True


@pytest.mark.ci
def test_any_printable_token_works_in_the_address_and_the_cookie(tmp_path: Path) -> None:
    run, file = record(tmp_path / "run", small(n=4, rounds=8)), tmp_path / "token"
    file.write_text('a+b; c="d" &e%20#f/g')
    with served(
        "peer", "watch", str(run), "--web", "127.0.0.1:0", "--web-token-file", str(file)
    ) as url:
        with urllib.request.urlopen(url) as answer:
            cookie = answer.headers["Set-Cookie"].partition(";")[0]
        assert get(url.partition("?")[0], Cookie=cookie) == 200


@pytest.mark.ci
@pytest.mark.parametrize("program", ["peer", "bootstrap"])
def test_a_taken_port_is_told_in_a_line(program: str, tmp_path: Path) -> None:
    run = record(tmp_path / "run", small(n=4, rounds=8))
    words = {
        "peer": ["watch", str(run)],
        "bootstrap": ["--plan", str(run / "plan.toml"), "--listen", f"127.0.0.1:{free_port()}"],
    }[program]
    with sockets.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        done = subprocess.run(
            [sys.executable, "-m", program, *words, "--web", address],
            capture_output=True, text=True, timeout=100, check=False,
        )  # fmt: skip
    assert done.returncode == 2
    assert f"error: cannot serve the page at {address}: Address already in use\nhint" in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.ci
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["peer", "watch", "NOWHERE", "--web", "127.0.0.1:0"], "holds no run"),
        (["peer", "status", "NOWHERE"], "holds no run"),
        (["peer", "watch", "NOWHERE", "--bootstrap", "h:1"], "name one source"),
        (["peer", "watch"], "nothing is named to observe"),
        (["peer", "watch", "RUN", "--web", "256.1.1.1:x"], "256.1.1.1:x"),
        (["peer", "watch", "RUN", "--web", "h:1", "--web-token-file", "SHORT"], "no token"),
        (["simulations", "view", "NOWHERE"], "is not a run directory"),
    ],
)
def test_mistakes_are_told_in_a_line(tmp_path: Path, arguments: list[str], message: str) -> None:
    run = record(tmp_path / "run", small(n=4, rounds=8))
    (tmp_path / "short").write_text("abc\n")
    (tmp_path / "nowhere").mkdir()
    names = {
        "NOWHERE": tmp_path / "nowhere", "RUN": run, "SHORT": tmp_path / "short",
    }  # fmt: skip
    done = subprocess.run(
        [sys.executable, "-m", *(str(names.get(word, word)) for word in arguments)],
        capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert done.returncode == 2
    assert message in done.stderr
    assert "Traceback" not in done.stderr
