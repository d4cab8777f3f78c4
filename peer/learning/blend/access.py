"""How rounds reach the `BlendStage` learner of a peer, whatever stands for it or is around it."""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter, methodcaller
from typing import Any, TypeVar

from peer.learning.blend.progress import CommonModels
from peer.learning.blend.stage import BlendStage
from peer.learning.blend.summary import ErrorSummary
from peer.learning.blend.weighing.weights import Advice
from peer.learning.ending.stage import FinalStage, with_verdict
from peer.learning.learner import Learner, Proxy, Vector, has_own_measure, has_own_step
from peer.learning.personal import PartlyPersonal
from peer.metrics.verdict import Verdict
from peer.plan import Plan

Item = TypeVar("Item")


def blend_stage_in(learner: Learner) -> BlendStage | None:
    """Return the `BlendStage` that a learner is or has; None of a proxy, too."""
    whole = learner.whole if isinstance(learner, PartlyPersonal) else learner
    return whole if isinstance(whole, BlendStage) else None


def final_stage_in(learner: Learner) -> FinalStage[Any] | None:
    """Return the `FinalStage` that a learner is or has; None of a proxy, too."""
    whole = learner.whole if isinstance(learner, PartlyPersonal) else learner
    return whole if isinstance(whole, FinalStage) else None


def train_alone(learner: Learner, t: int) -> None:
    """Bring a learner's model alone up to round t, if it has one. Raises UserError."""
    if (stage := final_stage_in(learner)) is not None:
        stage.train_alone(t)


def can_finish(learner: Learner) -> bool:
    """Tell whether a learner of a plan with a blend makes one. A user's own learner does not."""
    return isinstance(learner, Proxy) or final_stage_in(learner) is not None


def validates(learner: Learner) -> bool:
    """Tell whether a learner has the validation samples that a plan with a blend asks for."""
    if isinstance(learner, Proxy):  # only with the user's step or measure can a site lack them
        has_users_code = has_own_measure(learner) or has_own_step(learner)
        return not has_users_code or learner.at_learner(validates)
    stage = final_stage_in(learner)
    return stage is not None and stage.validates


def verdict_of(learner: Learner) -> Verdict | None:
    """Return the verdict of a learner's final model, if it has one."""
    if isinstance(learner, Proxy):
        return learner.at_learner(verdict_of)
    stage = final_stage_in(learner)
    return None if stage is None else stage.verdict


def at_blend_stage(learner: Learner, function: Callable[[BlendStage], Item]) -> Item | None:
    """Return `function` of a learner's `BlendStage`, wherever that is; None if it has none."""
    if isinstance(learner, Proxy):
        return learner.at_learner(at_blend_stage, function)
    stage = blend_stage_in(learner)
    return None if stage is None else function(stage)


def summary_of(learner: Learner) -> ErrorSummary | None:
    """Return the summary that a learner's peer gives out, if it has one."""
    return at_blend_stage(learner, methodcaller("summary"))


def common_of(learner: Learner) -> CommonModels | None:
    """Return the models from sums that a learner's peer has, if any."""
    return at_blend_stage(learner, attrgetter("progress.common"))


def gives_rows(learner: Learner) -> bool:
    """Tell whether a learner's peer takes part in fits from sums."""
    return bool(at_blend_stage(learner, attrgetter("candidates.gives_rows")))


def concluded(learner: Learner, model: Vector, advice: Advice, t: int | None = None) -> Vector:
    """Return the vector [e] to export after `BlendStage.conclude` of the federated `model` [e]."""
    if isinstance(learner, Proxy):
        return learner.at_learner(concluded, model, advice, t)
    if (stage := final_stage_in(learner)) is None:
        return model
    if isinstance(learner, PartlyPersonal):
        return learner.kept(stage.conclude(learner.joined(model), advice, t))
    return stage.conclude(model, advice, t)


def adopted(learner: Learner, model: Vector) -> Vector:
    """Return another peer's `model` [e] as `BlendStage.adopted` makes it; else as it is."""
    if isinstance(learner, Proxy):
        return learner.at_learner(adopted, model)
    if (stage := blend_stage_in(learner)) is None:
        return model
    if isinstance(learner, PartlyPersonal):
        return learner.kept(stage.adopted(learner.joined(model)))
    return stage.adopted(model)


def reopen(learner: Learner) -> None:
    """Let a learner evaluate the federated model again, after it has been `concluded`."""
    if (stage := final_stage_in(learner)) is not None:
        stage.reopen()


def as_finished_by(learner: Learner, plan: Plan) -> Plan:
    """Return the plan as a live peer's learner finishes it: see `peer.learning.build.prepare`."""
    return plan if final_stage_in(learner) is None else with_verdict(plan)
