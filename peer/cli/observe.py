"""What an observer shows: a live table, one shot of a table, or the page; and a plan published."""

from __future__ import annotations

import asyncio
import json
import secrets
import sys
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from peer import verdict_text
from peer.cli.display import FederationView
from peer.errors import UserError, first_failure
from peer.formatting import filled, human_bytes, percent, ratio, site_cell
from peer.network.mqtt.client import Broker, Login
from peer.network.mqtt.discovery import Topics, sign_plan
from peer.observing.federation_log import FederationLog, Presence
from peer.plan import Plan
from peer.rng import Purpose, generator

if TYPE_CHECKING:
    from peer.network.security.identity import IdentityKey

PATIENCE = 30.0
"""Seconds in which a broker must have taken a plan."""
ECHO = 8.0
"""Seconds in which a plan that the broker has acknowledged must come back."""
_LOOK = 0.25
_ONE_SHOT = 4.0
"""Seconds that `peer status` listens, unless it has heard of all peers before."""


class Observer(Protocol):
    """A source: what it has heard is in `log`, and `run` goes on hearing until it is cancelled."""

    log: FederationLog

    async def run(self) -> None:
        """Hear until cancelled."""
        ...


@asynccontextmanager
async def _hearing(observers: Sequence[Any]) -> AsyncIterator[list[FederationLog]]:
    """Let observers hear while the block runs."""
    async with AsyncExitStack() as entered:
        for observer in observers:
            if hasattr(observer, "__aenter__"):
                await entered.enter_async_context(observer)
        try:
            async with asyncio.TaskGroup() as group:
                running = [
                    group.create_task(own.run(), name=f"observe-{place}")
                    for place, own in enumerate(observers)
                ]
                yield [observer.log for observer in observers]
                for task in running:
                    task.cancel()
        except BaseExceptionGroup as failures:
            raise first_failure(failures) from None


class WatchView(FederationView):
    """A live table of a federation that others run."""

    def first_line(self) -> str:
        plan = self._plan
        return f"watching {plan.n} peers: {plan.method} on {plan.data}, {plan.rounds} rounds"


async def watch(observer: Observer) -> None:
    """Show the federation on the terminal until all its peers have finished their last round."""
    async with _hearing([observer]) as (log,):
        with WatchView(log.plan) as view:
            told: dict[int, int] = {}
            while not all(log.presence(i) is Presence.FINISHED for i in log.peers):
                for index in log.peers:
                    row = log.last(index)
                    if row is not None and told.get(index) != row.t:
                        told[index] = row.t
                        view.update(row)
                    if (presence := log.presence(index)) is not Presence.WAITED:
                        view.state(index, _WORDS.get(presence, str(presence)))
                await asyncio.sleep(_LOOK)
            for index in log.peers:
                if (row := log.last(index)) is not None:
                    view.update(row)
    _print_verdicts(log)


_WORDS = {Presence.ALIVE: "running", Presence.DEAD: "gone"}


async def show_page(
    observers: Sequence[Observer],
    address: str,
    token_file: Path | None = None,
    *,
    unasked: bool = False,
) -> None:
    """Serve the page of these federations until cancelled.

    `unasked`: without a token also beyond loopback, to those that name this machine localhost.
    Raises UserError.
    """
    from peer.web.server import serve, token_of

    token = None if unasked else token_of(address, token_file)
    async with _hearing(observers) as logs:
        await serve(logs, address, token)


async def status(observer: Observer, *, as_json: bool) -> bool:
    """Print how the federation is now; return whether nothing is wrong."""
    async with _hearing([observer]) as (log,):
        for _ in range(round(_ONE_SHOT / _LOOK)):
            if all(log.last(index) is not None for index in log.peers):
                break
            await asyncio.sleep(_LOOK)
    told = log.summary()
    if as_json:
        print(json.dumps(told, indent=2))
    else:
        _print_status(log, told)
    return not log.trouble and not any(peer["wrong"] for peer in told["peers"])


def _print_status(log: FederationLog, told: dict[str, Any]) -> None:
    from rich.console import Console
    from rich.table import Table

    table = Table(box=None, padding=(0, 2, 0, 0), title_justify="left")
    rows = [
        {
            "peer": str(peer["index"]),
            "site": site_cell(log.plan, peer["index"]),
            "state": peer["state"],
            "round": f"{peer.get('t', 0)}/{log.plan.rounds}",
            "score": log.headline.format(peer.get("score")),
            "balanced": percent(peer.get("balanced_accuracy")),
            "bag": str(peer.get("bag_size", "-")),
            "precision": ratio(peer.get("precision")),
            "sent": human_bytes(peer.get("wire_sent", 0)),
            "what is wrong": peer["wrong"],
        }
        for peer in told["peers"]
    ]
    keys = filled(rows, ("site", "balanced", "precision"))
    for key in keys:
        table.add_column(
            log.headline.title if key == "score" else key,
            justify="left" if key in ("site", "state", "what is wrong") else "right",
            overflow="fold" if key == "site" else "ellipsis",
        )
    for row in rows:
        table.add_row(*(row[key] for key in keys))
    console = Console(file=sys.stdout, highlight=False, markup=False, emoji=False)
    counts = ", ".join(f"{count} {state}" for state, count in told["states"].items() if count)
    console.print(f"{told['name']} ({told['method']}): {counts}", soft_wrap=True)
    console.print(table)
    if log.trouble:
        console.print(log.trouble)
    _print_verdicts(log)


def _print_verdicts(log: FederationLog) -> None:
    if lines := verdict_text.lines(log.plan, log.verdicts()):
        print("", *lines, sep="\n", flush=True)


async def publish(login: Login, plan: Plan, root: IdentityKey) -> None:
    """Leave a plan at a broker, signed by the root of a federation.

    Raises UserError when the plan is not that federation's, or the broker does not answer in
    `PATIENCE` seconds, or does not send the plan back.
    """
    if plan.name != login.federation:
        raise UserError(
            f"the plan is that of the federation {plan.name}, the broker's URL says "
            f"{login.federation}",
            f"write {login.place}/{plan.name}",
        )
    topic, signed, back = Topics(login.federation).plan, sign_plan(root, plan), asyncio.Event()
    broker = Broker(
        login,
        client=f"panmesh-root-{secrets.token_hex(8)}",
        on_message=lambda _, message: back.set() if message == signed else None,
        rng=generator(time.time_ns(), Purpose.TOPOLOGY),
    )
    # aiomqtt takes a refusal for an acknowledgement: only the plan's return proves anything.
    broker.follow(topic)
    broker.hold(topic, signed)
    hint = "check that it runs, and its address"
    try:
        async with asyncio.timeout(PATIENCE) as limit, asyncio.TaskGroup() as tasks:
            connection = tasks.create_task(broker.run(), name="mqtt")
            await broker.wait_settled()
            hint = f"its access control list must let this user write and read {topic}"
            limit.reschedule(asyncio.get_running_loop().time() + ECHO)
            await back.wait()
            connection.cancel()
    except TimeoutError:
        raise UserError(f"the broker {login.place} has not taken the plan", hint) from None
    except BaseExceptionGroup as failures:
        raise first_failure(failures) from None
