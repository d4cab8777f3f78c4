"""How a federation's plan stays the same one when its rounds are raised, and across releases.

A federation is known by the plan that it was founded with. Later rounds are stated beside that
plan (`until`), so raising them changes no digest, and every state stays valid.
"""

from __future__ import annotations

from peer.plan.digests import digest_of, first_keys
from peer.plan.periods import OPEN
from peer.plan.plan import Plan


def continued(wanted: Plan, before: Plan, t: int) -> Plan:
    """Return the plan by which a node goes on that has run `before` to round t.

    That is `before` with the end and the pace of `wanted`. Where `wanted` differs in more, it is
    returned as it is. [choice] An end that has passed becomes round t + 1, for a last model.
    """
    founded = wanted.model_copy(update={"rounds": before.rounds})
    shortened = wanted.last < before.rounds and before.until is None
    if shortened or founded.digest != before.digest:
        return wanted
    last = max(wanted.last, before.rounds, min(before.last, t + 1))
    until: int | str | None = OPEN if wanted.until == OPEN else last
    if last == before.rounds and before.until is None:
        until = None
    rolling = wanted.rolling
    if rolling is None and before.rolls and until != OPEN:
        rolling = True  # an open federation that gets an end stays what it was
    return founded.model_copy(update={"until": until, "rolling": rolling})


def former_digests(plan: Plan) -> tuple[str, ...]:
    """Return the digest that release f270cb2 gave a plan; none if that release had no such plan."""
    explicit = plan.model_copy(update={"defence": plan.defence_in_use})
    table = first_keys(explicit.model_dump(mode="json"))
    try:
        same = plan.model_validate(table).digest == plan.digest
    except ValueError:  # a value that needs a later key
        same = False
    return (digest_of(table),) if same else ()


def is_digest_of(digest: str, plan: Plan) -> bool:
    """Return whether any release gave a plan this digest."""
    return digest == plan.digest or digest in former_digests(plan)
