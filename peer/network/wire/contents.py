"""What messages hold, in a few kinds and in plain words: for the audit, and for `peer doctor`."""

from __future__ import annotations

from typing import Any, NamedTuple

from peer.network.wire.messages import (
    Collect,
    FetchStart,
    Message,
    Posted,
    Request,
    Share,
    Shared,
    TellCondition,
)
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, FLOWER
from peer.plan.recipes import leaves_rate_open
from peer.plan.safety import GROUPS_REVEAL

MASKED = "masked-sum"
_NO_COLUMNS = "no column, class or statistic, since only your own code reads the data"
_WIRE = {
    "presence": "enrol announce members known ping pong ping-request leave done await reached meet "
    "met sync shared refused probe lookup pull confer consult "
    "collect fetch fetch-start describe share tell-condition check-condition held-condition "
    "await-all all-reached pull-arrays ask-race",
    "columns": "description guess",
    "progress": "observed conclusion",
    "model": "model parcel arrays",
    "sketch": "sketches entries",
    "account": "account",
    "errors": "summary report",
    "training": "race-result",
}
_KINDS = {message: kind for kind, messages in _WIRE.items() for message in messages.split()}
_TOPICS = {
    "ready": "presence", "offer": "handshake", "list": "handshake", "part": MASKED,
    "scales": MASKED, "total": "total", "last": "total", "mean": "total", "common": "total",
    "edition": "presence", "held": "total",
}  # fmt: skip


class Content(NamedTuple):
    """What a kind of message holds under some plan, and who gets it."""

    what: str
    to: str


def kind_of(message: Message, request: Request[Any] | None = None) -> str:
    """Return the kind of a request, or of the reply to a `request`. A message that is not listed
    here is a kind of its own."""
    if isinstance(message, Posted) and isinstance(request, Collect):
        return _TOPICS.get(request.topic.split()[0], message.kind)
    if isinstance(message, Shared) and isinstance(request, FetchStart):
        return "handshake"
    if isinstance(message, Shared) and isinstance(request, Share):
        return "columns"
    if isinstance(message, TellCondition) and '"names":' in message.condition:
        return "columns"  # it names classes or columns that are left out
    if isinstance(message, TellCondition) and '"grouping":' in message.condition:
        return "progress"
    return _KINDS.get(message.kind, message.kind)


def contents_of(plan: Plan, *, is_opaque: bool = False) -> dict[str, Content]:
    """Return all that a plan sends, by kind. Of a device that `is_opaque`, only the user's code
    reads the data, so it gives to no sum over rows and joins no group by such sums."""
    has_sums = plan.has_sums and not is_opaque
    finds_groups = plan.finds_groups and not is_opaque
    members, anybody = "the other members", "the members and the bootstrap node"
    watchers = "the bootstrap node or broker, and members who watch"
    score = "" if plan.hides_scores else ", and its score"
    if plan.model == CUSTOM and not (plan.hides_scores or is_opaque):
        score += "; what its module's code makes of a made-up input with made-up weights"
    found = {
        "handshake": Content(
            "public keys, signatures, and the last digits of the untrained weights", anybody
        ),
        "presence": Content(
            f"this device's name, address, round and what it waits for{score}", anybody
        ),
        "columns": Content(_NO_COLUMNS if is_opaque else _columns(plan), anybody),
        "progress": Content(_progress(plan, is_opaque=is_opaque), watchers),
    }
    noise = ""
    if plan.has_noise:
        unit = "subject" if plan.epsilon and plan.table.subject else "row"
        noise = f", with noise (epsilon {plan.budget:g} for one {unit})"
    if plan.by_sums or has_sums:
        scales = "" if is_opaque else "column scales, "
        parts = [
            "the network's weights" * plan.averages,
            "sums over its rows for a linear model and trees" * has_sums,
            "sums that tell whether and how the sites differ" * finds_groups,
            f"{scales}errors and its verdict" * (plan.by_sums and not plan.has_noise),
        ]
        what = f"{'; '.join(filter(None, parts)) or 'nothing'}{noise}"
        what += "; how much of that budget is left" * bool(plan.epsilon)
        what += ". Only the sum of three or more sites can be read"
        totals = "totals over all sites, and the models made of them"
        if finds_groups:
            what += ", except for this site's choice of a group"
            totals += f". If groups of sites are found, {GROUPS_REVEAL} and models"
        found[MASKED] = Content(what, members)
        found["total"] = Content(totals, members)
    if not plan.by_sums:
        to = "the coordinator" if plan.traits.is_central else "any member that asks"
        found["model"] = Content(f"its whole network{noise}, and its number of rows", to)
        if not plan.traits.is_central:
            found["sketch"] = Content("a short random projection of that network", to)
        if plan.groups_by_gain:
            found["account"] = Content(_account(plan, is_opaque=is_opaque), to)
        if plan.traits.is_central or (plan.blends and not plan.has_noise):
            errors = "" if plan.has_noise else ", and the errors of its models on some of them"
            found["errors"] = Content(f"its number of rows{errors}", to)
    if leaves_rate_open(plan) and not (plan.has_noise or plan.traits.is_alone or is_opaque):
        of_race = "which optimiser and rate the sites have chosen"
        if not plan.by_sums:
            of_race = f"its validation error with each of a few optimisers and rates, and {of_race}"
        found["training"] = Content(of_race, members)
    return found


def _account(plan: Plan, *, is_opaque: bool) -> str:
    told = (
        "in two rounds at most, a part of its network's updates; if there are groups, who is in "
        "its own, and how much staying apart from each other one helps it"
    )
    if is_opaque or plan.model == FLOWER:
        return told
    return (
        "in round 1, for each class with at least five samples, their number and the mean of a "
        f"short projection of them, and how these projections vary, all with noise; {told}"
    )


def _columns(plan: Plan) -> str:
    if plan.model == FLOWER:
        return "nothing, since only the app reads the data"
    if plan.has_noise or plan.encoding.columns or plan.start:
        return "the names of the columns and classes that it uses"
    names = "the names and kinds of its columns, and the names of its categories and classes"
    if plan.by_sums:
        return names
    tails = ", also of its logarithm if it has a long tail, and whether to clip it" * plan.adaptive
    return f"{names}; each column's rounded mean and spread{tails}"


def _progress(plan: Plan, *, is_opaque: bool) -> str:
    rounds = "its rounds, partners and traffic"
    if plan.finds_groups and not is_opaque:
        rounds += ", who is in which group and how the groups differ"
        rounds += ", how well each group's models suit this site" * (not plan.hides_scores)
    if plan.model == FLOWER and not plan.hides_scores:
        alone = ", also of a model that it trains alone, and its verdict" * plan.has_verdict
        return f"{rounds}, every metric that the app reports of training and evaluation{alone}"
    if is_opaque and not plan.hides_scores:
        return (
            f"{rounds}, every number that its evaluation gives on its test data, "
            "the main one and the loss on its validation data, and its verdict"
        )
    if not plan.hides_scores:
        scores = "its training loss, its scores on its validation and test rows"
        return f"{rounds}, {scores}, and its verdict"
    return (
        f"{rounds}, and {'the epsilon spent' if plan.has_noise else 'the verdict over all sites'}"
    )
