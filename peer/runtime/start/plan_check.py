"""Checks, before anything starts, that a plan can be run by what is installed here.

It imports neither torch nor numpy, so that a bootstrap node can ask, too.
"""

from __future__ import annotations

from peer.algorithms.conflicts import check_algorithm
from peer.base.logs import warn_once
from peer.errors import UserError
from peer.learning.task_check import check_learning, check_without_base
from peer.matching.registry import check_method
from peer.plan import Plan, PrivacyPlan
from peer.plan.catalog import CUSTOM, DATA_SETS, FLOWER, HUB, LANGUAGE_MODEL, MODELS, OWN, model_of
from peer.plan.choice import lack_of_choice
from peer.plan.safety import dependent_draw
from peer.plan.tables.common import LEAST_MEMBERS
from peer.plan.tables.pretrained import LoraPlan
from peer.wording import either, flag


def check_plan(plan: Plan, *, central: bool = False, data: str | None = None) -> None:
    """Raise UserError when no peer could run `plan`: a name that there is not, or a contradiction.

    `central`: whether methods of a coordinator can be run, too. `data`: what is dealt or used
    instead of the plan's data, which then do not matter. Warns when peers must share samples.
    """
    if not (central and plan.traits.is_central) and plan.traits.family != "sums":
        check_method(plan.method)
    check_algorithm(plan)
    if plan.traits.is_central and plan.training.statistics == "local":
        raise UserError(
            f"training.statistics: {plan.method} has one model for all of a cluster, and averages "
            "all of it",
            'local is for peers among themselves; set "average"',
        )
    check_clusters(plan, data=data)
    _check_defence(plan)
    check_sums(plan)
    if plan.privacy.enabled:
        check_privacy(plan)
    elif plan.privacy != PrivacyPlan() and not plan.epsilon:
        warn_once("privacy: training is not private without privacy.noise")
    l, k = plan.matching.l, plan.matching.k  # noqa: E741
    # NSMC adds the last neighbours to its l candidates; PENS has the l alone to choose k of.
    if plan.traits.search == "pens" and k > l:
        raise UserError(f"matching: {plan.method} cannot choose k = {k} of l = {l} candidates")
    if plan.model not in (*MODELS, CUSTOM, FLOWER) and not plan.model.startswith(HUB):
        known = ", ".join((*MODELS, CUSTOM, f"{HUB}NAME"))
        raise UserError(f"model: there is no built-in model {plan.model!r}", f"there are {known}")
    check_learning(plan)
    _check_pretrained(plan)
    _check_final(plan)
    if plan.proximal and model_of(plan.model).library == "sklearn":
        raise UserError(
            f"model: {plan.model} cannot be trained with the proximal term of {plan.method}",
            "take mlp, lenet, cnn or custom",
        )
    if data is None and plan.data != OWN:
        _check_data(plan)
    elif data is None and (error := dependent_draw(plan, plan.table)) is not None:
        warn_once(error.message + "; a device refuses to learn a new model so; " + error.hint)


def _check_pretrained(plan: Plan) -> None:
    if plan.model in MODELS:
        check_without_base(plan)
    if plan.adapter is None:
        if plan.lora != LoraPlan():
            raise UserError(
                "lora: rank is missing, so nothing is adapted", "set lora.rank = 8, say"
            )
        return
    if plan.privacy.enabled:
        raise UserError(
            "privacy: an adapter cannot be trained by DP-SGD", "a head on the frozen base can"
        )
    if plan.prior or plan.blends:
        raise UserError(
            f"{_final_keys(plan)[0]}: an exported adapter could hold no prior and no ensemble",
            "leave it out; training.fine_tune and final.verdict work with LoRA",
        )


def _final_keys(plan: Plan) -> list[str]:
    """Return the keys by which the plan itself asks for a prior, a blend or a verdict."""
    final = {f"final.{key}": value for key, value in plan.final}
    return [key for key, on in ({"training.prior": plan.training.prior} | final).items() if on]


def _check_final(plan: Plan) -> None:
    """Raise UserError for a prior, a blend or a verdict that cannot be made."""
    if plan.privacy.enabled and plan.traits.blend and not (plan.by_sums or plan.blends):
        warn_once(
            f"privacy: {plan.method} matches as panm-grad does, and has no prior, ensemble or "
            "verdict; final.blend = true gives each site the last two"
        )
    wants_sums = plan.has_sums and not (plan.by_sums or plan.tailored)
    if wants_sums and 0 < plan.n < LEAST_MEMBERS:
        warn_once(f"no models from sums: they need 3 members, and there are {plan.n}")
    if plan.prior and plan.task.kind != "classification":
        raise UserError("training.prior: only classification has class shares", "leave it out")
    if plan.prior and model_of(plan.model).library == "sklearn":
        raise UserError(
            f"training.prior: {plan.model} cannot be trained with one",
            "take mlp, lenet, cnn or custom",
        )
    if plan.blends and plan.task.kind == CUSTOM:
        raise UserError(
            "final: the outputs of a custom task cannot form an ensemble",
            "leave out blend and single_network; training.fine_tune works with any task",
        )


def check_own_learner(plan: Plan) -> None:
    """Raise UserError when the plan asks for what only panmesh's own learners do. What its method
    has by default is left out, and so is the ending that a new plan for a module has."""
    if asked := [key for key in _final_keys(plan) if not (plan.tailored and key == "final.blend")]:
        raise UserError(
            f"{asked[0]}: a learner of your own cannot have it",
            "leave it out, or give a torch model: " + flag("model", "MODULE:FUNCTION"),
        )


def warn_of_choice(plan: Plan) -> None:
    """Warn when a peer averages with all others, so that nothing is left to choose."""
    if warning := lack_of_choice(plan):
        warn_once(warning)


def knows_clusters(plan: Plan, *, data: str | None) -> bool:
    """Tell whether anybody knows the true clusters of the plan's data.

    `data` is a spec of one's own data, used or dealt instead of the plan's, if there is one.
    """
    return plan.partition.makes_clusters or (plan.knows_clusters and data is None)


def check_clusters(plan: Plan, *, data: str | None) -> None:
    """Raise UserError when the method asks for true clusters, which nobody knows; `data` as in
    `knows_clusters`."""
    if knows_clusters(plan, data=data):
        return
    if plan.traits.needs_clusters:
        raise UserError(
            either("method: ", python="the method ")
            + f"{plan.method} needs the true clusters, which nobody knows of data of one's "
            "own",
            "a partition that makes them: natural for data that name their groups, rotation, ...; "
            "or another method",
            option="method",
            value=plan.method,
        )
    if plan.traits.several_models and plan.central.clusters is None:
        raise UserError(
            f"central.clusters: {plan.method} needs the number of its models: how many true "
            "clusters there are, nobody knows of data of one's own",
            "set central.clusters",
        )


def _check_defence(plan: Plan) -> None:
    """Raise UserError for a defence that could not do what its name says."""
    defence, k = plan.defence, plan.matching.k
    if plan.traits.is_central:
        if defence.gate:
            raise UserError(
                f"defence.gate: the coordinator of {plan.method} has no samples to judge by",
                "leave it out; defence.clip and defence.rule need none",
            )
    # The peers of an app take the median then, since the rule may be the app's own.
    elif not plan.traits.is_alone and k + 1 < defence.needs and plan.model != FLOWER:
        raise UserError(
            f"defence: {defence.rule} against byzantine = {defence.byzantine} needs "
            f"{defence.needs} models, a peer's own and k = {defence.needs - 1}, not k = {k}",
            "raise matching.k, or set rule = median, which needs no byzantine",
        )


def check_sums(plan: Plan) -> None:
    """Raise UserError for what cannot be done with masked sums alone, or within `epsilon`."""
    if plan.traits.family != "sums":
        return
    if plan.defence.enabled:
        raise UserError(
            'defence: it judges single models, and share = "sums" sends none', "leave out [defence]"
        )
    if 0 < plan.n < LEAST_MEMBERS:
        warn_once(f"sums need three sites, and there are {plan.n}: each site gets its own models")
    if plan.epsilon and not plan.has_sums:
        raise UserError(
            "epsilon: only the models from sums get noise, and this plan has none",
            "they need an ensemble, and no LoRA, custom task or final.single_network",
        )
    is_two = plan.table.positive and plan.encoding.columns
    has_classes = plan.class_names or plan.classes or plan.encoding.classes or is_two
    is_open = plan.data == OWN and plan.task.kind == "classification" and not plan.start
    if plan.epsilon and is_open and not has_classes:
        raise UserError(
            "epsilon: the classes must come from the plan, not from the sites' rows",
            "list class_names, or give bootstrap init an --example table",
        )


def check_privacy(plan: Plan) -> None:
    """Raise UserError where more of the samples would be told than epsilon says, or no DP-SGD is.

    Whom a peer averages with, or which model it takes, is seen by others; where losses on its
    training samples choose, that is told without any noise.
    """
    # Personal tensors that a blend has tuned would enter the later rounds.
    is_tuned = plan.blends and plan.training.personal and plan.until is not None
    for key, is_on in (
        ("training.prior", plan.training.prior),
        ("final.sums", plan.final.sums),
        ("training.personal", is_tuned),
    ):
        if is_on:
            raise UserError(
                f"privacy: {key} uses the samples without noise, which epsilon does not count",
                f"leave out {key}",
            )
    if plan.traits.chooses_by_loss:
        raise UserError(
            f"privacy: {plan.method} chooses by losses on the training samples, which epsilon does "
            "not count",
            "panm-grad, cfl and fedavg go by what was trained with noise",
        )
    if plan.proximal:
        raise UserError(
            f"privacy: {plan.method} trains a personal model, too, which epsilon does not count",
            "take a method with one model a peer, such as kith or panm-grad",
        )
    if plan.defence.gate:
        raise UserError(
            "privacy: the gate chooses by losses on samples of the peer, which epsilon does not "
            "count",
            "leave out defence.gate",
        )
    if not model_of(plan.model).private:
        raise UserError(
            f"privacy: {plan.model} cannot be trained by DP-SGD", "take mlp, lenet, cnn or custom"
        )


def _check_data(plan: Plan) -> None:
    """Check the name of a data set that is dealt, and whether it can be dealt like that."""
    if plan.data not in DATA_SETS:
        known = ", ".join((*DATA_SETS, OWN))
        raise UserError(f"data: there is no data set {plan.data!r}", f"there are {known}")
    if plan.task.kind == "regression":
        raise UserError(
            f"task: regression needs numbers as labels, and {plan.data} has classes",
            'set data = "own"; give it ' + flag("data", "csv:FILE#label=COLUMN"),
        )
    if model_of(plan.model).text or plan.task.kind == LANGUAGE_MODEL:
        raise UserError(
            f"model: {plan.model} needs text, and {plan.data} has images",
            'set data = "own"; give it ' + flag("data", "text:FILE"),
        )
    if plan.partition.kind == "natural":
        raise UserError(
            f"partition: natural needs data that name their groups, {plan.data} does not",
            'set data = "own"; every peer gets '
            + flag("data", "csv:FILE#label=COLUMN&group=COLUMN"),
        )
    if repeats := plan.partition.repeats(plan.n, DATA_SETS[plan.data].training_samples):
        warn_once(repeats)
