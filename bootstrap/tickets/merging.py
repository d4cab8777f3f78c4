"""What a restored node makes of a member list that it signed and has lost. The rules are pure.

After a restore there are two histories: the lost one, and what the operator has done since. The
merged one has the members and the revocations of both, and a revocation always wins. So the devices
may call in any order, and an old list that a revoked device brings undoes nothing.

- A forgotten member stays, and a new ticket for its name admits nobody else. If a device has used
  that ticket already, it is renamed `NAME-2`.
- A newcomer that has a forgotten member's index gets a free one, or is revoked if there is none.
- The uses of a ticket for several devices count in both histories. All these devices stay, even
  beyond the ticket's uses, except those that joined after a forgotten withdrawal.
- A change of the plan since the restore becomes the generation after the lost ones, unless it
  exactly repeats a lost change.
- If newcomers have learned without any earlier member, all learn a new model.
"""

from __future__ import annotations

from bootstrap.tickets.invitations import Invitation, Saved, ServedPlan, numbered_name
from peer.network.security.member_list import Device, Lineage, MemberList
from peer.plan import Plan


def merged_members(saved: Saved, lost: MemberList, places: int) -> Saved:
    """Return the invitations with the members and revocations of a `lost` list.

    Of two members with one index or name, the later one gets another. One for which none of the
    plan's `places` is left is revoked, since its invitation would have been refused.
    """
    too_late = _joined_after_withdrawal(saved.member_list(), lost)
    saved = _with_fleets(saved, lost)
    known = {entry.card.peer for entry in saved.invitations if entry.card}
    revoked = saved.member_list().revoked_ids() | _revoked_by(lost, saved) | too_late
    entries = list(saved.invitations)
    for device in lost.devices:
        if device.card.peer not in known and device.card.peer not in saved.expelled:
            entries = _with_device(entries, device, lost, saved, revoked)
    leavers = {device.card.peer for device in lost.devices if device.has_left}
    for position, entry in enumerate(entries):
        if not entry.revoked and entry.ids() & revoked:
            has_left = bool(entry.ids() & leavers) or None
            entries[position] = entry.model_copy(update={"revoked": True, "has_left": has_left})
    seated, unseated = _seated(entries, places)
    revoked.update(*(entry.ids() for entry in unseated if entry.card or entry.revoked))
    revoked.difference_update(*(entry.ids() for entry in seated))
    update = {
        "invitations": tuple(sorted(seated, key=lambda entry: entry.index)),
        "expelled": tuple(sorted(revoked)),
        "complete_after": max(saved.complete_after, lost.complete_after),
    }
    return saved.model_copy(update=update)


def _with_fleets(saved: Saved, lost: MemberList) -> Saved:
    """Return the invitations with a lost list's tickets for several devices, and their uses."""
    for theirs in lost.fleets:
        fleet = (saved.fleet_of(theirs.ticket) or theirs).used_by(theirs.holders)
        if theirs.withdrawn is not None:
            fleet = fleet.withdrawn_at(theirs.withdrawn)
        name_revoked = saved.revoked_names.get(fleet.name.casefold(), 0.0)
        if saved.fleet_of(fleet.ticket) is None and name_revoked > fleet.made:
            fleet = fleet.withdrawn_at(name_revoked)
        saved = saved.with_fleet(fleet)
    return saved


def _joined_after_withdrawal(ours: MemberList, lost: MemberList) -> set[str]:
    """Return the devices that one history has admitted by a ticket that the other had withdrawn."""
    found = set()
    for withdrawing, admitting in ((ours, lost), (lost, ours)):
        holders = {fleet.ticket: fleet.holders for fleet in admitting.fleets}
        joined = {device.card.peer: device.changed for device in admitting.devices}
        for fleet in withdrawing.fleets:
            if fleet.withdrawn is not None:
                unknown = {*holders.get(fleet.ticket, ())} - {*fleet.holders}
                found |= {peer for peer in unknown if joined.get(peer, 0.0) > fleet.withdrawn}
    return found


def _revoked_by(lost: MemberList, saved: Saved) -> set[str]:
    """Return the ids that a lost list shows to be revoked."""
    horizon = saved.complete_after
    if lost.serial <= horizon:
        return set()  # an incomplete list since then may have admitted a revoked key again
    revoked = lost.revoked_ids()
    if lost.complete_after > horizon:
        # The lists stayed incomplete after the backup, so the revoked may have vanished.
        members = (entry for entry in saved.invitations if int(entry.changed * 1000) <= horizon)
        revoked |= {entry.card.peer for entry in members if entry.card} - lost.present().keys()
    return revoked


def _with_device(
    entries: list[Invitation], device: Device, lost: MemberList, saved: Saved, revoked: set[str]
) -> list[Invitation]:
    """Return the entries with a forgotten device, in place of an unused ticket for its name."""
    name = device.card.name
    changed = device.changed
    ticket = device.ticket or device.card.peer
    was_dropped = lost.serial <= saved.complete_after and any(
        entry.index == device.index and entry.changed > changed for entry in saved.invitations
    )
    # The operator may have revoked the name while the node knew it by an earlier ticket or key.
    is_name_revoked = saved.revoked_names.get(name.casefold(), 0.0) > changed
    if any(device.card.peer in fleet.holders for fleet in lost.fleets):
        is_name_revoked = False  # the restored node has given this name to another device
    is_revoked = bool(
        device.revoked or was_dropped or is_name_revoked or {ticket, device.card.peer} & revoked
    )
    unused = saved.named(name)
    if unused is not None and unused.card is None and not unused.revoked:
        is_later = unused.changed > changed
        if not (is_revoked and is_later):
            entries = [entry for entry in entries if entry != unused]
            if is_later or device.ticket is None:
                ticket = unused.ticket  # the site may have been told to start with it
    recovered = Invitation(
        index=device.index,
        name=name,
        ticket=ticket,
        expires=changed,
        changed=changed,
        card=device.card,
        revoked=is_revoked,
        has_left=device.has_left,
    )
    return [*entries, recovered]


def _seated(entries: list[Invitation], places: int) -> tuple[list[Invitation], list[Invitation]]:
    """Return the entries with an index and a name of their own each, and those that are left over.

    Members come first, by seniority, then unused tickets. The revoked only keep what nobody needs.
    """
    ranked = sorted(entries, key=lambda entry: (entry.revoked, entry.card is None, entry.changed))
    # The later an entry's rank, the sooner its index goes to one that must move.
    ranks = {entry.index: rank for rank, entry in reversed([*enumerate(ranked)])}
    spare = sorted(range(places), key=lambda index: -ranks.get(index, len(ranked)))
    all_names = {entry.name.casefold() for entry in entries}
    seated: dict[int, Invitation] = {}
    unseated: list[Invitation] = []
    for entry in ranked:
        has_namesake = any(own.name.casefold() == entry.name.casefold() for own in seated.values())
        wanted = [entry.index] if entry.revoked else [entry.index, *spare]
        index = next((index for index in wanted if index not in seated), None)
        if index is None or (has_namesake and (entry.revoked or entry.card is None)):
            unseated.append(entry)
            continue
        named = _renamed(entry, all_names) if has_namesake else entry
        all_names.add(named.name.casefold())
        seated[index] = named.model_copy(update={"index": index})
    return [*seated.values()], unseated


def _renamed(member: Invitation, taken: set[str]) -> Invitation:
    assert member.card is not None
    name = numbered_name(member.name, taken, first=2)
    card = member.card.model_copy(update={"name": name})
    # Both may have used one ticket, and revoking one of them must not revoke the other.
    return member.model_copy(update={"name": name, "card": card, "ticket": card.peer})


def are_strangers(saved: Saved, lost: MemberList) -> bool:
    """Tell whether both histories have members, but the lost one knows none of the node's."""
    members = {entry.card.peer for entry in saved.invitations if entry.card}
    forgotten = lost.present().keys() - {*saved.expelled}
    known_there = lost.present().keys() | lost.revoked_ids()
    return bool(members and forgotten) and members.isdisjoint(known_there)


def merged_plan(
    served: ServedPlan, lost: MemberList, *, has_learned: bool, among_strangers: bool
) -> ServedPlan:
    """Return the plan that the devices of both histories can follow. Raises UserError.

    `has_learned`: whether devices have finished rounds by the `served` plan. Where the two
    histories have different models under one generation, the plan gets the next one.
    """
    ours = Plan.from_toml(served.text)
    theirs = Plan.from_toml(lost.plan)
    lineage = lost.lineage
    is_same = ours.digest == theirs.digest
    is_ancestor = served.lineage.follows(lineage)
    if is_ancestor or lineage.follows(served.lineage):
        keeps_ours = is_ancestor
    else:
        keeps_ours = (is_same and bool(lineage.ids)) or served.lineage.changed > lineage.changed
    if is_same:
        times = {served.lineage.changed, lineage.changed} - {0.0}
        was_changed_twice = bool(lineage.ids) and len(times) > 1
        models_differ = has_learned and (among_strangers or was_changed_twice)
    else:
        models_differ = not is_ancestor if keeps_ours else has_learned

    recovered = ServedPlan(text=lost.plan, lineage=lineage)
    winner, loser = (served, recovered) if keeps_ours else (recovered, served)
    plan, other = (ours, theirs) if keeps_ours else (theirs, ours)
    earlier = [own for own in loser.lineage.ids if own not in winner.lineage.ids]
    changed = lineage.changed if is_same else winner.lineage.changed
    merged = ServedPlan(
        text=winner.text, lineage=Lineage(ids=(*earlier, *winner.lineage.ids), changed=changed)
    )
    if plan.generation < other.generation or (
        models_differ and plan.generation == other.generation
    ):
        # A new model is founded with the values that are in use.
        text = (
            plan.founded_as(plan).model_copy(update={"generation": other.generation + 1}).to_toml()
        )
        return merged.followed_by(text, changed)
    return merged
