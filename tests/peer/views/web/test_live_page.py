"""The page of a live federation in a real browser, while a peer is killed and returns."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.peer.views.web.test_page import launched, needs_browser, series, served
from tests.support.live_federation import Start, finished, identity, small, wait_for


@pytest.fixture
def browser() -> Iterator[Any]:
    """A browser that ends before `federation` looks for processes that are left."""
    with launched() as found:
        yield found


@needs_browser
@pytest.mark.release
@pytest.mark.timeout(300)
def test_a_live_federation_is_followed_and_a_killed_peer_turns_grey(
    federation: Start, browser: Any
) -> None:
    plan = small(n=8, rounds=20_000, matching={"l": 3, "k": 2, "t1": 8, "tau": 4})
    run = federation(plan)
    run.wait_for(lambda: min(map(finished, run.peers)) >= 2, 120)
    with served("peer", "watch", "--bootstrap", run.address, "--web", "127.0.0.1:0") as url:
        page = browser.new_page()
        problems: list[str] = []
        page.on("requestfailed", lambda request: problems.append(request.url))
        page.on("console", lambda said: said.type == "error" and problems.append(said.text))
        page.on(
            "request", lambda asked: url.split("/")[2] in asked.url or problems.append(asked.url)
        )
        page.goto(url)
        page.wait_for_selector("canvas:visible")
        before = page.get_by_role("status").first.inner_text()
        page.wait_for_function(
            "before => document.querySelector('[role=status]').innerText !== before",
            arg=before, timeout=120_000,
        )  # fmt: skip
        victim = run.peers[3]
        index = identity(victim)[1]
        victim.kill()
        page.wait_for_function(
            "i => document.body.innerText.includes(`peer ${i} is dead`)",
            arg=index, timeout=120_000,
        )  # fmt: skip
        wait_for(lambda: series(page, 0)[0]["data"][index]["itemStyle"]["color"] == "#9e9e9e", 60)
        victim.start()
        page.wait_for_function(
            "i => document.body.innerText.includes(`peer ${i} is back`)",
            arg=index, timeout=120_000,
        )  # fmt: skip
        page.reload()
        page.wait_for_function(
            "i => document.body.innerText.includes(`peer ${i} is back`)", arg=index
        )
        assert problems == []
