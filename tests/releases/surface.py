"""What programs may rely on, a fact a line: names, parameters, flags, keys and variables.

    PYTHONPATH=../release python tests/releases/surface.py > tests/releases/surface.txt

That prints the facts which the release's manual shows.
"""

from __future__ import annotations

import inspect
import re
import typing
from contextlib import suppress
from enum import Enum
from pathlib import Path
from pkgutil import resolve_name

import typer
from pydantic import BaseModel

import panmesh
from peer.matching.registry import method_names
from simulations.scenarios.spec.scenario import Scenario

DOTTED = {
    "peer.algorithms.round": "AlgorithmRound",
    "peer.base.logs": "collected_warnings",
    "peer.export.model": "LearnedModel",
    "peer.learning.learner": "Learner Stateful Scores Manifest Entry",
    "peer.learning.trial": "Tried",
    "peer.matching.base": "Choice Evidence Matcher MatcherSettings PulledModels WeighingMatcher",
    "peer.matching.common": "BaseMatcher Round",
    "peer.matching.registry": "method",
    "peer.matching.selection": "check_keys check_round draw most_similar",
    "peer.metrics": "metric",
    "simulations.populations.attacks": "attack",
}
"""The names that the last release's manual imports from elsewhere than `panmesh`."""
COMMANDS = {"peer": "peer.cli", "bootstrap": "bootstrap.cli", "simulate": "simulations.cli"}
PACKAGES = ("panmesh", "peer", "bootstrap", "simulations")
ROOT = Path(panmesh.__file__).parent


def _signature(name, function):
    parameters = [p for p in inspect.signature(function).parameters.values() if p.name != "self"]
    required = []
    for place, own in enumerate(parameters):
        if own.kind in (own.VAR_POSITIONAL, own.VAR_KEYWORD):
            yield f"parameter {name} {own.kind.name.lower()}"
            continue
        yield f"parameter {name} {own.name}"
        if own.kind is not own.KEYWORD_ONLY:
            yield f"parameter {name} {own.name} at {place}"
        if own.default is own.empty:
            required.append(own.name)
        elif isinstance(own.default, bool | int | float | str | None):
            yield f"parameter {name} {own.name} = {own.default!r}"
    yield " ".join(["requires", name, *required])


def _callable(name, found):
    if not inspect.isclass(found):
        yield from _signature(name, found)
        return
    own = [base for base in found.__mro__ if base.__module__.startswith(PACKAGES)]
    if not issubclass(found, BaseModel | BaseException | Enum):
        with suppress(ValueError):
            yield from _signature(name, found)
    for base in own:
        for member in {*vars(base), *vars(base).get("__annotations__", ())}:
            if not member.startswith(("_", "model_", "settings_customise")):
                yield f"name {name}.{member}"
                if inspect.isroutine(value := getattr(found, member, None)):
                    with suppress(TypeError):  # a cached property
                        yield from _signature(f"{name}.{member}", value)


def _names():
    for module, names in {"panmesh": " ".join(panmesh.__all__), **DOTTED}.items():
        for name in names.split():
            yield f"name {module}.{name}"
            yield from _callable(name, resolve_name(f"{module}:{name}"))


def _choices(annotation):
    if inspect.isclass(annotation) and issubclass(annotation, Enum):
        return [member.value for member in annotation]
    if typing.get_origin(annotation) is typing.Literal:
        return typing.get_args(annotation)
    return [word for part in typing.get_args(annotation) for word in _choices(part)]


def _flags(name, command):
    hints = typing.get_type_hints(command.callback) if command.callback else {}
    yield f"command {name}"
    arguments = [own for own in command.params if own.param_type_name == "argument"]
    yield from (f"argument {name} at {place}" for place in range(len(arguments)))
    for own in command.params:
        if own not in arguments and not own.hidden:
            for flag in (*own.opts, *own.secondary_opts):
                yield f"flag {name} {flag}"
                yield from (f"flag {name} {flag} {word}" for word in _choices(hints.get(own.name)))
        if own.envvar:
            yield f"variable {own.envvar}"
    for word, below in getattr(command, "commands", {}).items():
        yield from _flags(f"{name} {word}", below)


def _keys(name, annotation):
    if typing.get_origin(annotation) is typing.Literal:
        yield from (f"key {name} = {value}" for value in typing.get_args(annotation))
    elif inspect.isclass(annotation) and issubclass(annotation, BaseModel):
        for key, field in annotation.model_fields.items():
            dotted = f"{name}.{field.alias or key}"
            yield f"key {dotted}"
            if dotted != "scenario.plan":
                yield from _keys(dotted, field.annotation)
    else:
        for part in typing.get_args(annotation):
            yield from _keys(name, part)


def surface():
    """Return the facts of the panmesh that is imported."""
    facts = {*_names()}
    for name, module in COMMANDS.items():
        facts |= set(_flags(name, typer.main.get_command(resolve_name(f"{module}.main:app"))))
    facts |= {f"command python -m {main.parent.name}" for main in ROOT.glob("*/__main__.py")}
    facts |= set(_keys("scenario", Scenario))
    facts |= set(_keys("plan", panmesh.Plan))
    facts |= {f"method {name}" for name in method_names()}
    for name in panmesh.PeerSettings.model_fields:
        facts |= {f"setting {name}", f"variable PANMESH_{name.upper()}"}
    for file in (ROOT / "peer").rglob("*.py"):
        text = file.read_text(encoding="utf-8")
        facts |= {f"variable {name}" for name in re.findall(r'"(PANMESH_[A-Z_]+)"', text)}
        facts |= {f"route {route}" for route in re.findall(r'@ui\.page\("(.*?)"', text)}
    return facts


def shown_in_manual(facts):
    """Return the facts that the manual has. Of a class, that is what its section of the API has."""
    pages = {page.name: page.read_text(encoding="utf-8") for page in ROOT.glob("docs/*/*.md")}
    words = {*re.findall(r"[\w-]+", " ".join(pages.values()))}
    sections = re.findall(r"^### `[\w.]*?(\w+)`$(.*?)(?=^##|\Z)", pages["api.md"], re.M | re.S)
    words_of = {name: set() for name, _ in sections}
    for name, text in sections:
        words_of[name] |= {*re.findall(r"\w+", text)}

    def is_shown(fact):
        kind, subject, *rest = fact.split()
        owner, _, member = subject.partition(".")
        if kind in ("name", "parameter", "requires") and member and owner not in PACKAGES:
            return member in words_of.get(owner, ())
        if kind == "flag":
            return next(word for word in rest if word.startswith("-")) in words
        if kind == "setting":
            return subject in words or f"--{subject.replace('_', '-')}" in words
        if kind == "variable":  # the manual gives a rule for those of the settings
            setting = subject.removeprefix("PANMESH_").lower()
            return subject in words or is_shown(f"setting {setting}")
        return True

    return {fact for fact in facts if is_shown(fact)}


if __name__ == "__main__":
    print("\n".join(sorted(shown_in_manual(surface()))))
