"""Print what programs may rely on, a fact a line: names, parameters, flags, keys and variables.

    PYTHONPATH=../release python tests/releases/surface.py > tests/releases/surfaces/RELEASE.txt

It runs with every release. A module or name that a release lacks is left out.
"""

from __future__ import annotations

import inspect
import re
import typing
from contextlib import suppress
from enum import Enum
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

import typer
from pydantic import BaseModel

_TOP = "Peer PeerSettings Plan Result Task export_model load_model run"
PUBLIC = {
    "panmesh": f"{_TOP} held_out simulate_sites SitesResult simulate_topology TopologyResult "
    "UserError PanmeshWarning Algorithm method similarity",
    "peer": _TOP,
    "peer.plan": "Plan",
    "peer.algorithms.round": "AlgorithmRound",
    "peer.catalog": "DATA_SETS",
    "peer.errors": "PanmeshError UserError StateError NewerReleaseError",
    "peer.export.model": "LearnedModel",
    "peer.base.logs": "collected_warnings",
    "peer.metrics": "metric MetricRow",
    "peer.learning.build": "make_learner",
    "peer.learning.learner": "Learner Stateful Scores Manifest Entry",
    "peer.learning.partition": "SKEWS TRANSFORMS",
    "peer.learning.training.tasks": "Task",
    "peer.learning.trial": "Tried",
    "peer.matching.base": "Choice Evidence Matcher MatcherSettings PulledModels WeighingMatcher",
    "peer.matching.common": "BaseMatcher Round",
    "peer.matching.registry": "method",
    "peer.matching.selection": "check_keys check_round draw most_similar",
    "peer.rounds.gossip": "Result",
    "peer.rounds.hooks": "Hooks",
    "peer.rounds.result": "Result",
    "peer.runtime.health": "Health",
    "peer.runtime.node": "Peer",
    "peer.runtime.runner": "host run",
    "peer.runtime.settings": "PeerSettings",
    "peer.storage.export": "LearnedModel export_model load_model predict_file",
    "bootstrap.server": "BootstrapNode",
    "simulations.populations.attacks": "Attack View attack",
    "simulations.reports.partners": "partners",
    # What the installed commands import.
    "peer.cli.main": "main",
    "bootstrap.cli": "main",
    "simulations.cli.main": "main",
    # The paths of release f270cb2.
    "peer.export": "LearnedModel export_model load_model predict_file",
    "peer.hosting": "host run",
    "peer.node": "Peer",
    "peer.rounds": "Result",
    "peer.settings": "PeerSettings",
    "peer.surroundings": "Surroundings",
    "peer.vitals": "Vitals",
}
COMMANDS = {"peer": "peer.cli", "bootstrap": "bootstrap.cli", "simulate": "simulations.cli"}
PACKAGES = ("panmesh", "peer", "bootstrap", "simulations")


def _first(*paths):
    """Return the first of some `module:name` that this release has, else None."""
    root = Path(import_module("peer").__file__).parents[1]
    for path in paths:
        module, name = path.split(":")
        with suppress(ImportError, AttributeError):
            found = import_module(module)
            if Path(found.__file__).is_relative_to(root):  # not an installed release's
                return getattr(found, name)
    return None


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
    described = set()
    for module, names in PUBLIC.items():
        for name in names.split():
            if (found := _first(f"{module}:{name}")) is not None:
                yield f"name {module}.{name}"
                if callable(found) and name not in described:
                    yield from _callable(name, found)
                described.add(name)


def _programs():
    """Yield the packages that `python -m` runs."""
    for package in ("peer", "bootstrap", "simulations"):
        with suppress(ImportError):
            if find_spec(f"{package}.__main__") is not None:
                yield f"command python -m {package}"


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
        if own not in arguments:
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
    """Return the facts of the release that is imported."""
    facts = {*_names(), *_programs()}
    for name, module in COMMANDS.items():
        app = _first(f"{module}.main:app", f"{module}:app")
        facts |= set(_flags(name, typer.main.get_command(app)))
    scenarios = ("simulations.scenarios.spec.scenario", "simulations.scenarios.scenario")
    facts |= set(_keys("scenario", _first(*(f"{module}:Scenario" for module in scenarios))))
    facts |= set(_keys("plan", _first("peer:Plan")))
    facts |= {f"method {name}" for name in _first("peer.matching.registry:method_names")()}
    for name in _first("peer:PeerSettings").model_fields:
        facts |= {f"setting {name}", f"variable PANMESH_{name.upper()}"}
    for file in Path(import_module("peer").__file__).parent.rglob("*.py"):
        text = file.read_text(encoding="utf-8")
        facts |= {f"variable {name}" for name in re.findall(r'"(PANMESH_[A-Z_]+)"', text)}
        facts |= {f"route {route}" for route in re.findall(r'@ui\.page\("(.*?)"', text)}
    return facts


if __name__ == "__main__":
    print("\n".join(sorted(surface())))
