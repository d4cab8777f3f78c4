"""A node that was restored from a backup takes back from the devices what it had signed since."""

from __future__ import annotations

import logging
from contextlib import suppress
from pathlib import Path
from typing import Final

from bootstrap.registry.results import front_in
from bootstrap.tickets.changed_plan import text_for
from bootstrap.tickets.directory import FederationDirectory, check_change
from bootstrap.tickets.invitations import Saved
from bootstrap.tickets.merging import are_strangers, merged_members, merged_plan
from peer.base.files.atomic import write_atomically
from peer.base.files.user_files import text_of
from peer.base.logs import warn_once
from peer.base.names import shown
from peer.errors import UserError
from peer.network.security.member_list import MemberList, generation_in
from peer.plan import Plan

log = logging.getLogger(__name__)

REPLACED: Final = ".replaced"
"""Ends the name of the copy of a plan's file that a recovered plan has replaced."""


def recover(directory: FederationDirectory, file: Path, lost: MemberList) -> None:
    """Merge a list that this node has signed into the invitations, and into the plan's `file`.

    The list counts as known only once the node serves all that it holds. Until then its devices
    keep bringing it, so a crash at any step loses nothing. Raises UserError or StateError.
    """

    def merge(saved: Saved) -> Saved:
        merged = saved
        has_later_plan = generation_in(lost.plan) > generation_in(saved.plan)
        if lost.serial >= saved.complete_after or has_later_plan:
            merged = _with_plan(saved, lost, directory, file)
        plan = Plan.from_toml((merged.recovered or merged.served).text)
        merged = merged_members(merged, lost, plan.places)
        _tell_of_members(saved.member_list(), merged.member_list())
        if merged.recovered is None and merged.member_list().keeps_all_of(lost):
            signed = tuple(sorted({*merged.signed, lost.serial}))
            merged = merged.model_copy(update={"signed": signed})
        return merged

    directory.invitations.update(merge)


def _with_plan(saved: Saved, lost: MemberList, directory: FederationDirectory, file: Path) -> Saved:
    """Write the merged plan to its file, which the node follows; return the invitations with it."""
    served = Plan.from_toml(saved.plan)
    wanted = _servable(directory, file) or served
    latest = saved.served
    if saved.recovered is not None and Plan.from_toml(saved.recovered.text) == wanted:
        latest = saved.recovered
    elif wanted.generation > served.generation:
        return saved  # the operator has just changed it, and the next reminder finds it served
    has_learned = bool(front_in(directory.run)) and generation_in(latest.text) == served.generation
    merged = merged_plan(
        latest, lost, has_learned=has_learned, among_strangers=are_strangers(saved, lost)
    )
    plan = Plan.from_toml(merged.text)
    is_in_file = plan == wanted and plan.digest == served.digest
    if latest is not saved.recovered and (plan == served or is_in_file):
        return saved.model_copy(update={"lineage": merged.lineage, "recovered": None})
    if plan != wanted:
        _replace(file, plan)
    return saved.model_copy(update={"recovered": merged})


def _servable(directory: FederationDirectory, file: Path) -> Plan | None:
    with suppress(UserError):
        plan = directory.plan(file)
        check_change(directory, plan)
        return plan
    return None


def _replace(file: Path, plan: Plan) -> None:
    """Put a plan into its file, and keep a copy of that file. A failure is logged."""
    copy = file.with_name(file.name + REPLACED)
    try:
        before = text_of(file, "the plan")
        if (text := text_for(plan, before)) == before:
            return
        write_atomically(copy, before)
        write_atomically(file, text)
    except (OSError, UserError) as error:
        warn_once(
            f"this node is behind its devices, and cannot write their plan ({error}); make {file} "
            f"writable, or set generation = {plan.generation + 1} in it"
        )
        return
    log.warning(
        "this node was behind its devices, as after a restored backup: %s now has generation %d "
        "of the plan, and its previous text is in %s", file, plan.generation, copy,
    )  # fmt: skip


def _tell_of_members(before: MemberList, after: MemberList) -> None:
    present = after.present()
    known = {device.card.peer: device for device in before.devices}
    found = []
    if names := [name for peer, name in present.items() if peer not in known]:
        found.append(f"the membership of {shown(names)}")
    names = [name for peer, name in before.present().items() if peer not in present]
    # A member may have joined and been revoked since the backup.
    cards = (device.card for device in after.devices if device.revoked)
    names += [card.name for card in cards if card.peer not in known]
    if names:
        found.append(f"the revocation of {shown(names)}")
    elif after.revoked_ids() - before.revoked_ids():
        found.append("earlier revocations")
    if found:
        log.warning(
            "this node was behind its devices, as after a restored backup; it has recovered %s",
            " and ".join(found),
        )
    for device in after.devices:
        was = known.get(device.card.peer, device)
        if (was.index, was.card) != (device.index, device.card):
            log.warning(
                "%s had the place or the name of a recovered member; it is now %s, with index %d",
                was.card.name, device.card.name, device.index,
            )  # fmt: skip
