"""What a user brings to a federation: data, a model, a task, a training step and a measure."""

from __future__ import annotations

import copy
import inspect
import sys
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, NamedTuple

from peer.base.flower_app import FlowerApp
from peer.base.user_code import (
    BARE,
    HELD,
    SHAPED,
    import_callable,
    import_factory,
    takes,
    user_code_errors,
)
from peer.errors import UserError
from peer.wording import flag


class Texts(NamedTuple):
    """The sources as files store them and commands take them; None for what is not given."""

    data: str | None = None
    model: str | None = None
    task: str | None = None
    step: str | None = None
    evaluate: str | None = None


UNMEASURED = "peer.base.sources:unmeasured"
"""The `evaluate` of a step that has none, and whose measure panmesh cannot guess."""
BY_MODULE = "peer.compute.module_step:module_step"
"""The step of a module that has a `training_step`."""
LOGGED = "peer.compute.lightning.evaluation:logged"
"""The `evaluate` of a LightningModule: what its `validation_step` logs."""


def unmeasured(_module: Any, _loader: Any) -> dict[str, float]:
    """Measure nothing; see `UNMEASURED`."""
    return {}


@dataclass(frozen=True)
class Sources:
    """The user's data and code, each part as an object, as the text of its flag, or None.

    Making it raises UserError for code that cannot be called.

    Attributes:
        data: a spec; or a frame, arrays, loaders, a dict of such by site, or a function of these.
        model: an import path, a pretrained model, or a callable that returns a module. A module
            itself stands for its copies.
        task: a built-in name, an import path, a `Task`, or a class or function that makes one.
        step: an import path, the function step(module, batches, t), or a Trainer of Lightning.
        options: those of data that are an object, as they follow the # of a spec.
        scans: what readers have found in the data, so that a call reads them once. A pickle leaves
            it out, so its keys may hold the ids of objects.
        flower: a Flower app, which takes the place of all other parts.
        evaluate: an import path, or the function evaluate(module, loader).
        omitted: the columns that the owner has omitted at an earlier start, and not kept since.
        texts: an object's text is its import path, or else a name that no other object ever gets.
            Sources are equal if their texts are.
    """

    data: Any = field(default=None, compare=False, repr=False)
    model: Any = field(default=None, compare=False, repr=False)
    task: Any = field(default=None, compare=False, repr=False)
    step: Any = field(default=None, compare=False, repr=False)
    options: str = field(default="", compare=False, repr=False)
    scans: dict[Any, Any] = field(default_factory=dict, compare=False, repr=False)
    flower: FlowerApp | None = None
    evaluate: Any = field(default=None, compare=False, repr=False)
    omitted: tuple[str, ...] = field(default=(), compare=False, repr=False)
    texts: Texts = field(init=False)

    def __post_init__(self) -> None:
        parts = {"data": self.data, "model": self.model, "task": self.task, "train": self.step}
        parts["evaluate"] = self.evaluate
        given = [name for name, part in parts.items() if part is not None]
        if self.flower is not None and given:
            raise UserError(
                "a Flower app has its own data, model and training",
                "leave out " + flag(given[0]) + "; " + flag("node_config") + " can give it a path",
            )
        if is_object(self.model):
            object.__setattr__(self, "model", _checked_factory(self.model))
        if is_object(self.step):
            _check_step(self.step)
        if is_object(self.evaluate):
            _check_evaluate(self.evaluate)
        object.__setattr__(self, "texts", Texts(*map(self._text_of, Texts._fields)))

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"scans": {}}

    def _text_of(self, part: str) -> str | None:
        given = getattr(self, part)
        if isinstance(given, str | None):
            return given
        unique = f"{HELD}{part}_{uuid.uuid4().hex[:12]}"
        if part == "data":
            return f"{unique}#{self.options}" if self.options else unique
        if part == "task" and _is_like_a_new_one(given):
            given = type(given)
        text = _import_path(given) or unique
        return text + BARE if part == "model" and takes(given, 0) else text

    @property
    def has_objects(self) -> bool:
        """Whether the texts alone would not do."""
        return any(is_object(getattr(self, part)) for part in Texts._fields)

    @property
    def has_own_module(self) -> bool:
        """Whether the model is the user's, and neither built in nor pretrained."""
        return self.model is not None and not str(self.texts.model).startswith("hf:")

    @property
    def is_opaque(self) -> bool:
        """Whether the user's code both trains and measures the user's module, so that panmesh calls
        no `forward` and reads no sample. See `peer.learning.opaque`."""
        return self.has_own_module and self.step is not None and self.evaluate is not None

    @property
    def _has_plain_path(self) -> bool:
        """Whether the model is an import path that does not say how its factory is called."""
        is_path = self.has_own_module and isinstance(self.model, str)
        return is_path and not self.model.endswith((BARE, SHAPED))

    def has_two_ways_to_build(self) -> bool:
        """Tell whether the model is a plain path of a factory that works both without arguments and
        with a shape, as a class with two defaults does. This imports it."""
        if self._has_plain_path:
            with suppress(UserError):  # building the module says what is wrong
                factory = import_factory(self.model)
                return takes(factory, 0) and takes(factory, 2)
        return False

    def factory_for_card(self) -> str | None:
        """Return the model's text for a card; see `as_on_card`."""
        if self.has_two_ways_to_build():
            return str(self.model) + BARE
        return self.texts.model and self.texts.model.removesuffix(SHAPED)

    def as_on_card(self) -> Sources:
        """Return the sources with the meaning that a card gives to a plain path: the factory gets a
        shape if it takes one. Nothing is imported, since a card may come from anybody."""
        return self.changed(model=self.model + SHAPED) if self._has_plain_path else self

    def changed(self, **parts: Any) -> Sources:
        """Return these sources with other parts, and with the same `scans`.

        The text of an object that is here already stands for that object.
        """
        new = {
            part: given
            for part, given in parts.items()
            if is_object(given) or given != getattr(self.texts, part)
        }
        return self._replaced(new) if new else self

    def with_flower(self, app: FlowerApp | None) -> Sources:
        """Return these sources with a Flower app, if there is one. Raises UserError."""
        return self if app is None else replace(self, flower=app)

    def omitting(self, omitted: tuple[str, ...]) -> Sources:
        """Return these sources with other columns that are `omitted`."""
        other = replace(self, omitted=omitted)
        object.__setattr__(other, "texts", self.texts)
        return other

    def without_data(self) -> Sources:
        """Return the sources for a worker that is sent the data as they were read."""
        return self._replaced({"data": self.texts.data})

    def _replaced(self, parts: dict[str, Any]) -> Sources:
        other = replace(self, **parts)
        # The other objects keep their texts, which cards and caches may hold already.
        texts = self.texts._replace(**{part: getattr(other.texts, part) for part in parts})
        object.__setattr__(other, "texts", texts)
        return other

    def code(self) -> Sources | None:
        """Return the model and the task alone, which a trained model needs; None if their texts
        are enough."""
        code = self.changed(data=None, step=None, evaluate=None)
        # A copy has no scans, which would keep the data alive as long as the model.
        return copy.copy(code) if code.has_objects else None

    def load_step(self) -> Callable[..., Any] | None:
        """Return the training step, or the Trainer in its place, if there is one. Raises
        UserError."""
        if self.step is None:
            return None
        step = self.step
        if isinstance(step, str):
            step = import_callable(step, "train", is_allowed=is_trainer)
        _check_step(step)
        return step  # type: ignore[no-any-return]

    def load_evaluate(self) -> Callable[..., Any] | None:
        """Return the function that measures a module, if there is one. Raises UserError."""
        evaluate = self.evaluate
        if isinstance(evaluate, str):
            evaluate = import_callable(evaluate, "evaluate")
        if evaluate is not None:
            _check_evaluate(evaluate)
        return evaluate  # type: ignore[no-any-return]


def is_object(given: Any) -> bool:
    """Tell whether a part of `Sources` is given, and is no text."""
    return not isinstance(given, str | None)


def is_trainer(given: Any) -> bool:
    """Tell whether it is a Trainer of Lightning, without importing that."""
    packages = ("lightning.pytorch.", "pytorch_lightning.")
    kinds = type(given).__mro__
    return any(own.__name__ == "Trainer" and own.__module__.startswith(packages) for own in kinds)


def as_sources(data: Sources | str | None) -> Sources:
    """Return sources as they are, and a spec as the sources of these data alone."""
    return data if isinstance(data, Sources) else Sources(data)


@contextmanager
def asking_for_step(sources: Sources) -> Iterator[None]:
    """Add to a UserError of the block that a step would spare the user's module all trials, if that
    is so: the user has given `evaluate` already."""
    try:
        yield
    except UserError as error:
        if sources.has_own_module and sources.step is None and sources.evaluate is not None:
            remedy = (
                "give your own step as " + flag("train") + ", and panmesh needs no such dry run"
            )
            error.hint = f"{error.hint}; or {remedy}" if error.hint else remedy
        raise


def _import_path(given: Any) -> str | None:
    module = getattr(given, "__module__", "")
    name = getattr(given, "__qualname__", "")
    return f"{module}:{name}" if getattr(sys.modules.get(module), name, None) is given else None


def _is_like_a_new_one(task: Any) -> bool:
    """Tell whether an object has no settings, so that another program can make it of its class."""
    return not callable(task) and object.__getstate__(task) is None and takes(type(task), 0)


def _checked_factory(model: Any) -> Any:
    torch = sys.modules.get("torch")
    if torch is not None and isinstance(model, torch.nn.Module):
        with user_code_errors("model: the module cannot be copied", "give its class"):
            return partial(copy.deepcopy, copy.deepcopy(model))
    if not callable(model):
        raise UserError(
            f"model cannot be of type {type(model).__name__}",
            "give a class or a function that returns a torch module",
        )
    if not (takes(model, 0) or takes(model, 2)):
        raise UserError(
            f"model needs the arguments {inspect.signature(model)}",
            "give a callable of no arguments, such as lambda: Net(64), or of (shape, outputs)",
        )
    return model


def _check_step(step: Any) -> None:
    hint = "give a function step(module, batches, t) that trains for one round"
    if is_trainer(step):
        return
    if not callable(step):
        raise UserError(f"train cannot be of type {type(step).__name__}", hint)
    if not takes(step, 3):
        raise UserError(f"train has the arguments {inspect.signature(step)}", hint)


def _check_evaluate(evaluate: Any) -> None:
    hint = "give a function evaluate(module, loader) that returns a number, or numbers by name"
    if not callable(evaluate):
        raise UserError(f"evaluate cannot be of type {type(evaluate).__name__}", hint)
    if not takes(evaluate, 2):
        raise UserError(f"evaluate has the arguments {inspect.signature(evaluate)}", hint)
