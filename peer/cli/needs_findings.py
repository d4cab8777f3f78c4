"""What `peer doctor` says of the memory, disk, traffic and time that a large model will take."""

from __future__ import annotations

import shutil

import psutil

from peer.metrics.formatting import duration, human_bytes
from peer.plan import Plan
from peer.runtime.health.diagnosis import Finding, Level
from peer.runtime.start.needs import Needs, Timed, needs_of
from peer.settings import PeerSettings
from peer.storage.checkpoint import CHECKPOINTS
from peer.system.memory import free_memory

_SMALLER = "freeze more of the model, or train a LoRA adapter"


def needs_findings(timed: Timed, plan: Plan, settings: PeerSettings, others: int) -> list[Finding]:
    """Return the estimates of a `timed` round, beside so many `others` that are members yet."""
    devices = max(plan.n, plan.quorum, others + 1)
    needs = needs_of(timed, plan, devices)
    text = f"about {duration(needs.seconds)} of one core for the rounds until the first model"
    return [
        _of_memory(needs),
        _of_storage(needs, settings),
        _of_traffic(needs, settings, devices),
        Finding("time", Level.OK, text),
    ]


def _of_memory(needs: Needs) -> Finding:
    free = free_memory() + psutil.Process().memory_info().rss  # this check will have ended
    text = f"about {human_bytes(needs.memory)} at the peak, of {human_bytes(free)} that are free"
    if needs.memory <= free:
        return Finding("memory", Level.OK, text)
    return Finding("memory", Level.WARNING, text, f"take smaller batches, {_SMALLER}")


def _of_storage(needs: Needs, settings: PeerSettings) -> Finding:
    state = settings.state
    text = f"about {human_bytes(needs.disk)} in {state}"
    if needs.daily_written is not None:
        text += f", with {human_bytes(needs.daily_written)} written a day"
    nearest = next(path for path in (state, *state.resolve().parents) if path.exists())
    # The check of the disk has the figures of a state that is in use.
    if needs.disk <= shutil.disk_usage(nearest).free or any(state.glob(CHECKPOINTS)):
        return Finding("storage", Level.OK, text)
    return Finding("storage", Level.WARNING, text, f"give a --state with more room, or {_SMALLER}")


def _of_traffic(needs: Needs, settings: PeerSettings, devices: int) -> Finding:
    text = f"about {human_bytes(needs.first_sent)} each way for networks until the first model"
    if needs.daily_sent is not None:
        text += f", then {human_bytes(needs.daily_sent)} a day"
    text += f", in a federation of {devices}"
    cap = settings.daily_bytes
    if cap is None or 2 * max(needs.first_sent, needs.daily_sent or 0) <= cap:
        return Finding("traffic", Level.OK, text)
    hint = (
        "that is above --daily-bytes, so the device will pause; raise it, or ask for a slower pace"
    )
    return Finding("traffic", Level.WARNING, text, hint)
