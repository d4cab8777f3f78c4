"""The end of `peer doctor`: what a plan sends, which names leave, and who must be trusted."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator, Mapping

from peer.base.names import printable, shown
from peer.data.dataset.units import words_of
from peer.data.loading.local_data import LocalData
from peer.data.sources.spec import encoded
from peer.network.wire.contents import contents_of
from peer.plan import Plan
from peer.plan.safety import GROUPS_REVEAL
from peer.runtime.owner.floors import Floors

_PERSONAL = re.compile(r"name\b|\b(e ?mail|phone|address)\b|^(patient|doctor|nurse|customer)$")
WIDTH = 100
MOST_NAMES = 200
"""Names that one list shows. A column sends at most 100 categories, so all of those are shown."""


def _item(text: str, indent: int = 4) -> list[str]:
    return textwrap.wrap(text, WIDTH, initial_indent="  ", subsequent_indent=" " * indent)


def content_lines(plan: Plan, *, is_opaque: bool = False) -> Iterator[str]:
    """Yield in plain words what a plan will send, and to whom."""
    yield "This plan sends from this device:"
    for kind, (what, to) in contents_of(plan, is_opaque=is_opaque).items():
        yield from _item(f"{kind + ':':<12}{what[0].upper()}{what[1:]}. To {to}.", 14)
    yield "Once the device has joined, peer audit shows what has left it."


def name_lines(data: LocalData | None) -> Iterator[str]:
    """Yield the words of a site's data that would leave in readable form."""
    found = None if data is None else data.disclosure.readable_names()
    if found is None:
        return
    yield found.heading
    for title, names in found.lists.items():
        if names:
            yield from _item(f"{title}: {shown(names, MOST_NAMES)}")
    if found.advice:
        yield found.advice


def personal_notes(data: LocalData | None) -> Iterator[str]:
    """Yield a warning of each column whose categories would leave, and may be people's names."""
    summary = data.summary() if data else None
    for column in summary.columns if summary else ():
        if column.categories and _PERSONAL.search(words_of(column.name)):
            yield (
                f"cells of {printable(column.name)!r} would leave in readable form, such as "
                f"{shown(column.categories, 2)}; if they name people, add "
                f"#omit={encoded(printable(column.name))}"
            )


def member_lines(members: Mapping[str, str], own: str, floors: Floors) -> Iterator[str]:
    """Yield the fingerprints of the `members`, whose names are by id, and this device's `own`."""
    if own:
        yield f"This device's fingerprint: {own}"
    others = {peer: name for peer, name in members.items() if peer != own}
    if others:
        yield "The other members, as the operator names them. Ask each site for its fingerprint:"
    for peer, name in others.items():
        standing = " (counts)" if peer in floors.members else " (does not count)"
        yield f"  {printable(peer)}  {printable(name)}{standing * bool(floors.members)}"


def promise_lines(plan: Plan, floors: Floors, *, is_opaque: bool = False) -> list[str]:
    """Return what a plan guarantees, and how far that rests on the operator. A device that
    `is_opaque` joins no search for groups, since only the user's code reads its data."""
    finds_groups = plan.finds_groups and not is_opaque
    if plan.has_noise and plan.privacy.repeatable:
        said = ["The noise comes from a seed that everybody knows, so it protects nobody."]
    elif plan.has_noise:
        said = ["The noise limits what anybody learns of one row, but hides no fact about many."]
        if plan.epsilon and plan.table.subject:
            said = ["The noise limits what anybody learns of one subject, but not of many."]
        if plan.privacy.enabled:
            said.append("It does not hide the number of rows.")
    elif plan.by_sums:
        said = [
            "No model or score of this site alone leaves. But there is no guarantee for one "
            "person: a total can show an unusual person's whole record, and their site."
        ]
    else:
        said = ["There is no guarantee for one person: a network or a total can reveal rows."]
    if finds_groups:
        said.append(
            f"The plan looks for groups of sites: {GROUPS_REVEAL}. The operator sees the groups, "
            "too. In a group of three, two members together can read the third's sums."
        )
    elif plan.by_sums and not plan.finds_groups:
        said.append("The plan looks for no groups of sites.")
    if plan.by_sums and floors.members:
        said.append(
            "Only this device and its --members count for a sum's three sites and its noise."
        )
        if finds_groups:
            said.append("It declines a group with fewer than three that count.")
    elif plan.by_sums:
        said.append(
            "You must trust the operator, who could admit devices of its own and so take off the "
            f"masks{' and part of the noise' * bool(plan.epsilon)}; --members prevents that."
        )
    if floors == Floors():
        said.append(
            "A later plan that protects less waits for your consent. Without a floor of your own, "
            "the operator can add any column that is not omitted."
        )
    return textwrap.wrap(" ".join(said), WIDTH, break_on_hyphens=False)
