"""Run observers for a live table, a single look or the page; and publish a plan at a broker."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from peer.base.tasks import background
from peer.errors import UserError
from peer.observing.federation_log import FederationLog
from peer.plan import Plan
from peer.views import status_text

if TYPE_CHECKING:
    from peer.network.mqtt.client import Login
    from peer.network.security.identity import IdentityKey

PATIENCE = 30.0
"""Seconds in which a broker must have taken a plan."""
ECHO = 8.0
"""Seconds in which a plan that the broker has acknowledged must come back."""
_LOOK = 0.25
_SOON = 0.05
_ONE_SHOT = 7.0
"""Seconds that `peer status` listens at most: a silent peer is asked twice."""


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
        async with background() as start:
            for place, observer in enumerate(observers):
                start(observer.run(), f"observe-{place}")
            yield [observer.log for observer in observers]


async def watch(observer: Observer) -> None:
    """Show the federation on the terminal until all its members have finished their last round."""
    async with _hearing([observer]) as (log,):
        with status_text.WatchView(log) as view:
            is_live = view.live
            while not log.is_over:
                view.update()
                await asyncio.sleep(_LOOK)
            view.update()
    if not is_live:
        status_text.print_parts(status_text.gain_and_partners(log))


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
    from peer.views.web.server import serve, token_of

    token = None if unasked else token_of(address, token_file)
    async with _hearing(observers) as logs:
        await serve(logs, address, token)


async def look_once(observer: Observer) -> FederationLog:
    """Return the observer's log as soon as it has heard what there is to hear."""
    async with _hearing([observer]) as (log,):
        for _ in range(round(_ONE_SHOT / _SOON)):
            if log.is_settled:
                break
            await asyncio.sleep(_SOON)
        else:
            if not log.peers and not log.trouble:
                log.set_trouble(f"nothing was heard in {_ONE_SHOT:g} s")
    return log


async def publish(login: Login, plan: Plan, root: IdentityKey) -> None:
    """Leave a plan at a broker, signed by the root of a federation.

    Raises UserError when the plan is not that federation's, or the broker does not answer in
    `PATIENCE` seconds, or does not send the plan back.
    """
    from peer.base.rng import Purpose, generator
    from peer.joining.discovery import Topics, sign_plan
    from peer.network.mqtt.client import Broker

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
        async with asyncio.timeout(PATIENCE) as limit, background() as start:
            start(broker.run(), "mqtt")
            await broker.wait_settled()
            hint = f"its access control list must let this user write and read {topic}"
            limit.reschedule(asyncio.get_running_loop().time() + ECHO)
            await back.wait()
    except TimeoutError:
        raise UserError(f"the broker {login.place} has not taken the plan", hint) from None
