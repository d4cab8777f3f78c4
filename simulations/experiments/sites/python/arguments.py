"""Checks the arguments of `simulate_sites`, so that an error names the one that is wrong."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any, Literal, Self

import numpy as np
from pydantic import BaseModel, BeforeValidator, Field, ValidationError

from peer.base.flower_app import dotted
from peer.data.sources.objects import Form, common_form, sites_in
from peer.data.sources.spec import ROLES
from peer.errors import UserError
from peer.plan import Plan
from peer.plan.mistakes import cause_of, describe
from peer.plan.tables.data import TablePlan
from simulations.experiments.grid import parse_seeds
from simulations.running.study import check_methods


def _listed(value: Any) -> Any:
    """Take a single value for a list of one."""
    return [value] if isinstance(value, int | np.integer) else value


def _dotted(plan: Any) -> Any:
    """Return the keys that a plan or nested dicts set, written as training.lr."""
    if isinstance(plan, Plan):
        plan = plan.model_dump(exclude_unset=True)
    if not isinstance(plan, Mapping):
        return {} if plan is None else plan
    return dotted(plan)


class Arguments(BaseModel):
    """The arguments that describe neither the data nor the model."""

    methods: list[str] | dict[Any, Any] | None
    seeds: Annotated[
        list[Annotated[int, Field(ge=0)]], Field(min_length=1), BeforeValidator(_listed)
    ]
    rounds: int | None = Field(ge=1)
    metric: str | None
    direction: Literal["max", "min"] | None
    share: Literal["models", "sums"] | None
    epsilon: float | None = Field(gt=0)
    plan: Annotated[dict[str, Any], BeforeValidator(_dotted)]
    out: Path | None
    overwrite: bool

    @classmethod
    def checked(cls, **given: Any) -> Self:
        """Return the arguments in their plain forms. Raises UserError."""
        if callable(given["metric"]):
            raise UserError(
                "it is a name, and no function",
                "give a function of your own as evaluate=, which is called as "
                "evaluate(module, loader)",
                option="metric",
            )
        # The forms of the command work, too.
        if isinstance(given["methods"], str):
            given["methods"] = given["methods"].replace(",", " ").split()
        elif isinstance(given["methods"], Mapping):
            given["methods"] = dict(given["methods"])
        if isinstance(given["seeds"], str):
            with blaming("seeds"):
                given["seeds"] = parse_seeds(given["seeds"])
        try:
            arguments = cls(**given)
        except ValidationError as error:
            first = error.errors()[0]
            raise UserError(
                cause_of(first), option=str(first["loc"][0]), value=first["input"]
            ) from None
        if isinstance(arguments.methods, list):
            with blaming("methods"):
                check_methods(arguments.methods)
        for key, source in (("method", "methods"), ("seed", "seeds"), ("n", "data")):
            if key in arguments.plan:
                raise UserError(
                    f"{key} follows from the argument {source}",
                    "leave it out",
                    option="plan",
                    value=key,
                )
        return arguments

    @property
    def changes(self) -> dict[str, Any]:
        """The dotted keys of the plan that these arguments set."""
        named: dict[str, Any] = {
            "rounds": self.rounds,
            "share": self.share,
            "epsilon": self.epsilon,
        }
        named["task.metric"] = self.metric
        return self.plan | {key: value for key, value in named.items() if value is not None}


def is_path(data: Any) -> bool:
    """Tell whether data are named by the path of a table."""
    return isinstance(data, str | os.PathLike)


def check_data(data: Any, label: Any, site: Any) -> bool:
    """Tell whether the data are tables. Raises UserError unless label and sites can be found."""
    form = Form.FRAMES if is_path(data) else common_form(data)
    is_table = form in (Form.FRAMES, Form.FRAMES_AND_LABELS)
    has_names = sites_in(data) is not None
    if form is Form.FRAMES and label is None:
        raise UserError("label is missing", "name the column to predict: label='COLUMN'")
    if form in (Form.ARRAYS, Form.FRAMES_AND_LABELS, Form.FOLDERS) and label is not None:
        raise UserError("these data bring their labels", "leave it out", option="label")
    if has_names and site is not None:
        raise UserError("the keys of data name the sites already", "leave it out", option="site")
    if not (has_names or is_table):
        raise UserError("data are of one site only", "give a dict with the data of each site")
    if not (has_names or is_path(data)) and site is None:
        raise UserError(
            "site is missing", "name its column: site='COLUMN'; or give a dict of frames by site"
        )
    return is_table


def roles_of(options: Mapping[str, Any]) -> TablePlan:
    """Return the plan's [table] for the options of the data. Raises UserError."""
    keys = {key: value for key, value in options.items() if key in (*ROLES, "test")}
    try:
        return TablePlan.model_validate(keys)
    except ValidationError as error:
        key = error.errors()[0]["loc"][:1]
        if key in (("label",), ("group",)):
            name = "label" if key == ("label",) else "site"
            raise UserError(f"{name} must be the name of a column") from None
        raise UserError(describe(error)) from None


@contextmanager
def blaming(argument: str) -> Iterator[None]:
    """Make an argument the option at fault in the block's UserError."""
    try:
        yield
    except UserError as error:
        error.option = argument
        raise


@contextmanager
def blaming_plan_only_for(keys: Collection[str]) -> Iterator[None]:
    """Let the block's UserError blame `plan` only for these dotted keys, which the user gave it.

    The plan's other keys follow from the data and from other arguments.
    """
    try:
        yield
    except UserError as error:
        tables = {key.partition(".")[0] for key in keys}
        if error.option == "plan" and str(error.value).partition(".")[0] not in tables:
            error.option = error.value = None
        raise
