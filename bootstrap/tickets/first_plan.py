"""The commented plan that `bootstrap init` writes."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import tomli_w

from peer.base.files.formats import PLAN
from peer.base.names import name_key, shown
from peer.errors import UserError
from peer.learning.task_check import TASK_METRICS, measure_keys, task_kind
from peer.metrics.rows import METRICS
from peer.plan import MatchingPlan, Plan
from peer.plan.catalog import CUSTOM, FLOWER, OWN
from peer.plan.methods import AUTO, TABLE_TRAINING, traits_of
from peer.plan.module_settings import (
    ROUNDS,
    has_ending,
    module_rounding,
    module_training,
    module_weighting,
)
from peer.plan.periods import OPEN
from peer.plan.safety import GROUPS_REVEAL
from peer.plan.tables.common import LEAST_MEMBERS
from peer.plan.tables.data import Encoding, TablePlan

if TYPE_CHECKING:
    from peer.data.dataset.card import ModelCard

STEPS: Final = 20

HEADER: Final = f"""\
# The plan of this federation. Devices get it from the bootstrap node, which follows this file.
# rounds, pace, renew, the time-outs and most of training may change at any time. Once learning has
# begun, any other edit takes effect when you run bootstrap change, which begins a new model.
# The manual's page "Keys of a plan" lists every key.
{PLAN.comment}"""
_TEXT: Final = """\
{header}
{name}
{method}  # how devices choose whom to learn with; {rule_of_auto}
{data}  # every device names its own: peer --data FILE
{model}
{share}
adaptive = true  # {adapting}
{tailored}{start}
# Devices join and leave at any time. n = 4 would fix their number, and wait for all four.
{min_peers}  # learning begins when so many are present

{rounds}
{pace}  # the time between two rounds
# In rounds without end, the first {first} have no pauses. A later device catches up by itself.
# renew = 10  # after those, the model in use and its verdict are replaced every 10 rounds

# The first devices agree on {agreed}. List the classes if those devices may lack some:
# class_names = ["ok", "worn", "broken"]

[task]
{task}

{table}[training]
{training}
{matching}[final]
{blend}sums = {sums}  # {summing}
{groups}
{base}{network}{encoding}"""
_APP_TEXT: Final = """\
{header}
{name}
{method}  # it takes the place of the app's strategy
{data}
{model}  # every device names its app: peer --flower DIR
{share}

# Devices join and leave at any time. n = 4 would fix their number, and wait for all four.
{min_peers}  # learning begins when so many are present

{rounds}
{pace}  # the time between two rounds
# In rounds without end, the first {first} have no pauses. A later device catches up by itself.

[task]
{metric}  # the score to show first: accuracy, loss, or any that the app reports

{matching}{network}"""
_TABLE: Final = """\
[table]
{roles}
# omit = ["patient_id"]  # columns to ignore

"""
_COMMENTS_FOR_TABLES: Final = {
    "rule_of_auto": "auto takes those whose models fit their data",
    "adapting": "suit the models to a table's long tails, large offsets and idle columns",
    "agreed": "columns and classes",
    "summing": "from three devices on, also fit trees and a linear model from masked sums",
}
_COMMENTS_FOR_MODULES: Final = {
    "rule_of_auto": "auto takes all but those whose models do harm",
    "adapting": "suit the models to small or unusual data",
    "agreed": "the classes",
    "summing": "if a sample is one vector, also fit trees and a linear model from masked sums",
}
_NETWORK: Final = """\
[network]
# Patient enough for relays and mobile links: a silent device counts as dead after about 12 s.
probe_timeout = 2.0
suspicion = 6.0
request_timeout = 30.0
"""
_FITTING: Final = """\
# The devices choose optimiser and lr together, on validation samples. Each fits the other keys that
# are "auto" to its loader and samples. A number in such a place is used as it stands.
# A device with --train ignores these keys, but for personal and fine_tune. Without --evaluate,
# steps, epochs and batch may still shape its loader.
"""
_BLEND: Final = """\
# As under auto, a device fine-tunes the federated network, and can fall back on its own model.
# For the bare method, as its paper has it, set it to false.
blend = true
"""
_ADVISED_BLEND: Final = """\
# Advised for a fleet: a device then falls back on its own model if the federated one is worse.
# blend = true
"""
_GROUPS: Final = f"groups = true  # find groups of similar sites; {GROUPS_REVEAL}\n"


class Wishes(NamedTuple):
    """What the operator has said of the plan. `start`: the card and the digest of a first model."""

    name: str
    roles: TablePlan = TablePlan()
    task: str | None = None
    rounds: int | str = OPEN
    pace: str | None = None
    min_peers: int | None = None
    start: tuple[ModelCard, str] | None = None
    model: str | None = None
    metric: str | None = None
    share: str | None = None
    epsilon: float | None = None
    example: Encoding | None = None
    method: str = AUTO
    direction: str | None = None


def plan_text(wishes: Wishes) -> str:
    """Return the plan as TOML with comments. It is not validated."""
    card, digest = wishes.start or (None, None)
    roles = wishes.roles.model_dump(mode="json", exclude_defaults=True)
    if card is not None and card.labels and "label" not in roles:
        roles["label"] = card.labels[0] if len(card.labels) == 1 else list(card.labels)
    by_sums = wishes.share == "sums" or wishes.epsilon
    keys = {
        "name": re.sub("[^a-z0-9_-]+", "-", wishes.name.lower()).strip("-_")[:64] or "panmesh",
        "method": wishes.method,
        "data": OWN,
        "model": wishes.model or ("mlp" if card is None else card.model),
        "min_peers": max(
            2 if wishes.min_peers is None else wishes.min_peers, LEAST_MEMBERS if by_sums else 0
        ),
        "pace": wishes.pace or ("10m" if wishes.rounds == OPEN else "0s"),
    }
    is_table = "label" in roles or wishes.epsilon or wishes.example or (card and card.base)
    is_module = keys["model"] == CUSTOM and not is_table
    has_sums = bool(traits_of(wishes.method).blend or wishes.epsilon)
    # As in a trial, the other methods end as auto does only with a user's module.
    has_own_task = task_kind(wishes.task or (card.task if card else "classification")) == CUSTOM
    can_blend = keys["model"] == CUSTOM and not (has_own_task or (card and card.base))
    blend = _BLEND if can_blend and has_ending(wishes.method) else _ADVISED_BLEND
    # With a table's options, the usual text lets the plan's check say what does not fit.
    is_app = keys["model"] == FLOWER and not (is_table or card)
    measure = metric_keys(wishes.metric, wishes.direction, keys["model"], wishes.task)
    return (_APP_TEXT if is_app else _TEXT).format(
        header=HEADER,
        network=_NETWORK,
        metric=tomli_w.dumps({"metric": "accuracy"} | measure).strip(),
        blend="" if has_sums else blend,
        sums=str(has_sums).lower(),
        **(_module_lines(wishes, roles) if is_module else _table_lines(wishes, roles)),
        **{key: tomli_w.dumps({key: value}).strip() for key, value in keys.items()},
        start="" if card is None else tomli_w.dumps({"seed": card.seed, "start": digest}),
        share=_share_lines(wishes),
        groups=_GROUPS if has_sums and not wishes.epsilon else "",
        encoding=_encoding_lines(wishes.example),
        task=_task_lines(wishes, card, measure),
        base=tomli_w.dumps(_tables_of_base(card)),
    )


def _table_lines(wishes: Wishes, roles: dict[str, Any]) -> dict[str, object]:
    rounds = tomli_w.dumps({"rounds": wishes.rounds}).strip()
    role_lines = tomli_w.dumps(roles).strip() or '# label = "diagnosis"  # the column to predict'
    return {
        **_COMMENTS_FOR_TABLES,
        "table": _TABLE.format(roles=role_lines),
        "tailored": "",
        "rounds": f"{rounds}  # a number ends the federation there, and can be raised later",
        "first": Plan.model_fields["rounds"].default,
        "training": tomli_w.dumps(TABLE_TRAINING | {"steps": STEPS}),
        "matching": _method_lines(wishes.method),
    }


def _method_lines(method: str, matching: str = "", central: str = "") -> str:
    """Return the tables with the number that a method needs to know of the devices' groups.
    `matching` and `central` have further lines of these tables."""
    traits = traits_of(method)
    if traits.search:
        comment = "partners in a round; keep it below the size of the smallest group"
        matching = f"k = {MatchingPlan().k}  # {comment}\n{matching}"
    text = f"[matching]\n{matching}\n" if matching else ""
    if traits.several_models:
        central = f"clusters = 2  # the number of groups of devices, each with a model\n{central}"
    return text + (f"[central]\n{central}\n" if central else "")


def _module_lines(wishes: Wishes, roles: dict[str, Any]) -> dict[str, object]:
    """Return the lines that give a user's module the settings of `simulate_sites`."""
    lines = _table_lines(wishes, roles)
    lines.update(_COMMENTS_FOR_MODULES)
    lines["table"] = tomli_w.dumps({"table": roles}) + "\n" if roles else ""
    lines["tailored"] = "tailored = true  # the rules for a module of your own\n"
    weighting = module_weighting({}, by_sums=wishes.share == "sums")
    central = "".join(
        f"quantisation = {step}  # only a round's change travels, rounded; 0 sends exact models\n"
        for step in module_rounding(wishes.method, {"share": wishes.share}).values()
    )
    lines["matching"] = _method_lines(wishes.method, f'weighting = "{weighting}"\n', central)
    lines["training"] = _FITTING + tomli_w.dumps(module_training({}))
    if wishes.rounds == OPEN:
        lines["first"] = ROUNDS
        lines["rounds"] = (
            f"rounds = {ROUNDS}  # until the first usable model\n"
            f'until = "{OPEN}"  # a number ends the federation there, and can be raised later'
        )
    return lines


def _share_lines(wishes: Wishes) -> str:
    share = wishes.share or ("sums" if wishes.epsilon else "models")
    lines = f'share = "{share}"  # what leaves a device: its models, or only masked sums'
    if wishes.epsilon is not None:
        lines += f"\nepsilon = {wishes.epsilon}  # differential privacy for one row or subject"
    return lines


def _encoding_lines(encoding: Encoding | None) -> str:
    if encoding is None:
        return ""
    text = tomli_w.dumps({"encoding": encoding.model_dump(exclude_defaults=True)})
    return f"\n# Ranges and names of the example table. Every device sees them.\n{text}"


def metric_keys(
    metric: str | None, direction: str | None, model: object, kind: str | None
) -> dict[str, str]:
    """Return the keys of [task] for --metric and --direction, in a plan of a `model` and a `kind`
    of task.

    Raises UserError for a number of the devices' `evaluate` whose direction is not known.
    """
    of_panmesh = {"loss", *METRICS}.union(*TASK_METRICS.values())
    is_of_evaluate = model == CUSTOM and kind != CUSTOM and metric not in of_panmesh
    if direction is None and not is_of_evaluate:
        return {"metric": metric} if metric else {}
    named = measure_keys(metric, direction)
    return {key.removeprefix("task."): value for key, value in named.items()}


def _task_lines(wishes: Wishes, card: ModelCard | None, measure: dict[str, str]) -> str:
    """Return the keys of [task]. Where no wish tells the task of a label, the devices will."""
    of_metric = next((kind for kind, own in TASK_METRICS.items() if wishes.metric in own), None)
    task = wishes.task or (card.task if card else of_metric)
    kind = task_kind(task or "classification")
    line = f'kind = "{kind}"  # classification, or regression for a quantity'
    if task is None and wishes.roles.labels and not wishes.roles.positive:
        line = 'infer = true  # the first devices decide; or write kind = "regression" in its place'
    return f"{line}\n{tomli_w.dumps(measure)}".strip()


def check_labels(roles: TablePlan, card: ModelCard) -> None:
    """Raise UserError for a label, or positive classes, that the model to start from has not."""
    from peer.data.dataset.labels import positives

    wanted, learned = ({*map(name_key, own.labels)} for own in (roles, card))
    if wanted and learned and wanted != learned:
        raise UserError(
            f"the model to start from predicts {shown(card.labels)}, not {shown(roles.labels)}",
            "leave out --label or --start-from; a device whose column has another name adds "
            "#rename= to its --data",
        )
    names = card.schema.class_names or tuple(map(str, range(card.schema.classes)))
    if card.task != "classification":
        names = ()
    # The classes 0 and 1 may stand for any labels that were made into two.
    if roles.positive and names != ("0", "1") and [*positives(names, roles.positive)] != [0, 1]:
        raise UserError(
            f"--positive {shown(roles.positive)} does not make the classes of the model to start "
            f"from: it has {shown(names) or 'none'}",
            "leave out --positive or --start-from; of two classes, the second is the positive one",
        )


def _tables_of_base(card: ModelCard | None) -> dict[str, Any]:
    """Return the plan's tables by which a model to start from has used its pretrained base."""
    if card is None or card.base is None:
        return {}
    tables = {"pretrained": card.base.options, "lora": card.base.lora}
    keys = {name: own.model_dump(exclude_defaults=True) for name, own in tables.items() if own}
    return {name: own for name, own in keys.items() if own}
