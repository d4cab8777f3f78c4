"""How a federation's plan stays the same one when it is edited.

A federation is known by the plan that it was founded with. Later rounds are stated beside that
plan (`until`), so raising them changes no digest, and every state stays valid. The same holds
for the keys of `peer.plan.adjustment`.
"""

from __future__ import annotations

from peer.plan.adjustment import changed_keys, obstacle, values_of
from peer.plan.module_settings import REPLACED
from peer.plan.periods import OPEN
from peer.plan.plan import ADJUSTABLE, Plan


def adjusted(wanted: Plan, before: Plan) -> Plan:
    """Return an edited plan as an adjustment of the federation that has run `before`.

    Where `wanted` has `obstacles` other than its rounds, it is returned as it is.
    """
    plan = _as_begun(before, wanted).founded_as(before.founding)
    is_same = plan.model_copy(update={"rounds": before.rounds}).digest == before.digest
    return plan if is_same else wanted


def obstacles(wanted: Plan, before: Plan) -> dict[str, str]:
    """Return the keys that keep `wanted` from continuing `before`, each with the reason."""
    founding, wanted = before.founding, _as_begun(before, wanted)
    free = {*ADJUSTABLE, "final.verdict"}
    if REPLACED not in (wanted.app_server, before.app_server):
        free.add("app_server")
    if wanted.last >= before.rounds or before.until is not None:
        free.add("rounds")
    keys = [key for key in changed_keys(founding, wanted) if key not in free]
    return {key: reason for key in keys if (reason := obstacle(key, founding, wanted))}


def obstacles_text(reasons: dict[str, str]) -> str:
    """Return the first few `obstacles` in words."""
    return "; ".join([f"{key} {reason}" for key, reason in reasons.items()][:4])


def resumed(wanted: Plan, before: Plan, t: int) -> Plan:
    """Return the plan of a peer that has run `before` to round t, and whose file says `wanted`.

    A finished run takes no other values, since its results would then seem to be theirs.
    """
    plan = continued(adjusted(wanted, before), before, t)
    return plan if t < plan.last or values_of(plan) == values_of(before) else wanted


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
    founded = with_epochs_of(before, founded)
    return founded.model_copy(update={"until": until, "rolling": rolling})


def _as_begun(before: Plan, wanted: Plan) -> Plan:
    """Return a plan with the method and the passes of a federation, where it leaves them open."""
    if "method" not in wanted.model_fields_set:
        wanted = wanted.model_copy(update={"method": before.method})
    return with_epochs_of(before, wanted)


def with_epochs_of(before: Plan, wanted: Plan) -> Plan:
    """Return a plan that states the default of `training.epochs` if the federation began so.

    With and without that line, it has one digest. But the schedule of a user's step counts on the
    passes that it has had, so only another number changes them.
    """
    stored, training = before.founding.training, wanted.training
    if not stored.gives_epochs or stored.epochs != training.epochs:
        return wanted
    training = training.model_copy(update={"epochs": stored.epochs})
    return wanted.model_copy(update={"training": training})
