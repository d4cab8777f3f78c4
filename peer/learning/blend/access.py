"""How rounds reach the `Finishing` learner of a peer, whatever stands for it or is around it."""

from __future__ import annotations

from collections.abc import Callable
from itertools import accumulate
from operator import attrgetter, methodcaller
from typing import Any, Protocol, TypeVar, runtime_checkable

from peer.learning.blend.finishing import Finishing
from peer.learning.blend.progress import CommonModels
from peer.learning.blend.summary import ErrorSummary
from peer.learning.blend.weighing.weights import Advice
from peer.learning.learner import Learner, Vector
from peer.learning.personal import PartlyPersonal
from peer.plan import Plan
from peer.plan.catalog import HEAD

Item = TypeVar("Item")


@runtime_checkable
class Proxy(Protocol):
    """A learner that stands for another one, which may be in another process."""

    def at_learner(self, function: Callable[..., Item], *arguments: Any) -> Item:
        """Return `function(learner, *arguments)` of that one."""
        ...


def finishing_in(learner: Learner) -> Finishing | None:
    """Return the `Finishing` that a learner is or has; None of a proxy, too."""
    whole = learner.whole if isinstance(learner, PartlyPersonal) else learner
    return whole if isinstance(whole, Finishing) else None


def can_finish(learner: Learner) -> bool:
    """Tell whether a learner of a plan with a blend makes one. A user's own learner does not."""
    return isinstance(learner, Proxy) or finishing_in(learner) is not None


def at_finishing(learner: Learner, function: Callable[[Finishing], Item]) -> Item | None:
    """Return `function` of a learner's `Finishing`, wherever that is; None if it has none."""
    if isinstance(learner, Proxy):
        return learner.at_learner(at_finishing, function)
    finishing = finishing_in(learner)
    return None if finishing is None else function(finishing)


def summary_of(learner: Learner) -> ErrorSummary | None:
    """Return the summary that a learner's peer gives out, if it has one."""
    return at_finishing(learner, methodcaller("summary"))


def head_of(learner: Learner) -> list[slice]:
    """Return where a learner's vector has its last layer. If that is not known, all of it is."""
    names = (at_finishing(learner, methodcaller("groups")) or {}).get(HEAD)
    if not names:
        return [slice(None)]
    entries = learner.manifest.entries
    ends = zip(entries, accumulate(entry.size for entry in entries), strict=True)
    return [slice(end - entry.size, end) for entry, end in ends if entry.name in names]


def common_of(learner: Learner) -> CommonModels | None:
    """Return the models from sums that a learner's peer has, if any."""
    return at_finishing(learner, attrgetter("progress.common"))


def gives_rows(learner: Learner) -> bool:
    """Tell whether a learner's peer takes part in fits from sums."""
    return bool(at_finishing(learner, attrgetter("candidates.gives_rows")))


def concluded(learner: Learner, model: Vector, advice: Advice, t: int | None = None) -> Vector:
    """Return the vector [e] to export after `Finishing.conclude` of the federated `model` [e]."""
    if isinstance(learner, Proxy):
        return learner.at_learner(concluded, model, advice, t)
    if (finishing := finishing_in(learner)) is None:
        return model
    if isinstance(learner, PartlyPersonal):
        return learner.kept(finishing.conclude(learner.joined(model), advice, t))
    return finishing.conclude(model, advice, t)


def reopen(learner: Learner) -> None:
    """Let a learner evaluate the federated model again, after it has been `concluded`."""
    if (finishing := finishing_in(learner)) is not None:
        finishing.progress.blend = finishing.progress.verdict = None


def with_verdict(plan: Plan) -> Plan:
    """Return the plan with a verdict, unless it says otherwise or has privacy. Its digest stays."""
    if plan.final.verdict is not None or plan.privacy.enabled:
        return plan
    return plan.model_copy(update={"final": plan.final.model_copy(update={"verdict": True})})


def as_finished_by(learner: Learner, plan: Plan) -> Plan:
    """Return the plan as a live peer's learner finishes it: see `peer.learning.build.prepare`."""
    return plan if finishing_in(learner) is None else with_verdict(plan)
