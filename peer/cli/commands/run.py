"""`peer` without a command: join a federation and learn with it."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from peer.base.files.environment import CONFIG
from peer.base.logs import configure_logging
from peer.base.user_code import import_module
from peer.cli.process import end_on_signal, state_kept
from peer.cli.setting_options import PROCESS, PeerFlags, settings_of
from peer.metrics.formatting import round_of
from peer.metrics.headline import score_fields
from peer.metrics.rows import MetricRow
from peer.plan import Plan
from peer.runtime.health.allocator import return_freed_memory
from peer.runtime.start.plan_check import check_plan
from peer.settings import PeerSettings
from peer.views.terminal import PeerView, RoundLog
from peer.views.tracking.targets import Target

if TYPE_CHECKING:
    from peer.storage.recorder import OnRound

# JSON log lines carry this name, and programs pick the lines about rounds by it.
logger = logging.getLogger("peer.cli.main")


def run(
    context: typer.Context,
    *,
    flags: PeerFlags,
    config: Annotated[
        Path | None,
        typer.Option(
            help="TOML file with these options as keys. Each can also be a variable, such as "
            "PANMESH_STATE.",
            envvar=CONFIG,
            rich_help_panel=PROCESS,
        ),
    ] = None,
) -> None:
    """Train your PyTorch module, Flower app or table's model together with other devices. Your data
    stay here. Without a command, peer joins and learns."""
    context.obj = (config, flags)
    if context.invoked_subcommand is not None:
        return
    settings = settings_of(context)
    settings.check()
    for module in settings.imports:
        import_module(module, "--import")
    configure_logging(settings.log)
    if settings.plan is not None:
        check_plan(Plan.load(settings.plan), data=settings.data)
    targets = [Target.parse(text) for text in settings.track]
    return_freed_memory()
    end_on_signal(
        _host(settings, targets), peers=settings.replicas, kept=state_kept(settings.state)
    )


async def _host(settings: PeerSettings, targets: Sequence[Target]) -> None:
    from peer.cli.last_lines import Renewals, tell_verdicts
    from peer.network.swarm.member_log import each_change_once
    from peer.rounds.result import check_trained
    from peer.runtime.runner import host
    from peer.views.tracking.tracker import PeerTrackers

    trackers = PeerTrackers(targets, settings.state)
    renewals = Renewals(settings.log)

    def tracked(tell: OnRound) -> OnRound:
        def update(plan: Plan, row: MetricRow) -> None:
            trackers.update(plan, row)
            tell(plan, row)
            if not settings.quiet:
                renewals.update(plan, row)

        return update

    if settings.quiet:
        for chatty in ("peer.network.swarm.members", "peer.network.transport"):
            logging.getLogger(chatty).setLevel(logging.WARNING)
    try:
        if settings.log == "json" or settings.replicas > 1 or not sys.stdout.isatty():
            tell = _log_round if settings.log == "json" else RoundLog().update
            on_round = _last(tell) if settings.quiet else tell
            # Programs that read JSON may ask what each replica has seen.
            is_shared = settings.replicas > 1 and settings.log == "text"
            with each_change_once() if is_shared else nullcontext():
                results = await host(settings, on_round=tracked(on_round))
        else:
            with PeerView() as view:
                results = await host(settings, on_round=tracked(view.update))
        tell_verdicts(results, settings.log)
        check_trained(results)
    finally:
        renewals.flush()
        await asyncio.to_thread(trackers.close, sys.exception())
    if settings.stay:
        logger.info("finished; waits for SIGTERM")
        await asyncio.Event().wait()


def _last(tell: OnRound) -> OnRound:
    """Return a callback that passes only a peer's last round on to `tell`."""

    def update(plan: Plan, row: MetricRow) -> None:
        if row.t >= plan.last:
            tell(plan, row)

    return update


def _log_round(plan: Plan, row: MetricRow) -> None:
    """Log a finished round for programs, which have no live view to look at."""
    facts = row.model_dump(include={"t", "index", "accuracy", "precision", "bag_size"})
    if row.by_app:
        facts |= row.model_dump(include={"loss", "metrics", "by_app"})
    if plan.task.direction is not None:
        facts |= row.model_dump(include={"metrics"}) | {"direction": plan.task.direction}
    traffic = row.model_dump(include={"wire_sent", "wire_received"})
    logger.info("round %s", round_of(plan, row.t), extra=facts | score_fields(plan, row) | traffic)
