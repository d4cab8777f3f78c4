"""The round and its drivers know matchers by their protocols alone."""

import re
from importlib import import_module
from pathlib import Path

import numpy as np

from peer.matching.abilities import Networks
from peer.matching.base import PulledModels
from peer.matching.common import BaseMatcher
from peer.plan import Plan
from peer.plan.methods import METHODS
from peer.rounds import rules

ROOT = Path(__file__).parents[3]
ROUND_AND_DRIVERS = (
    "peer/rounds",
    "simulations/engine",
    "simulations/populations",
    "simulations/scenarios/virtual",
)


def subclasses(base):
    return {found for child in base.__subclasses__() for found in (child, *subclasses(child))}


def test_no_round_or_driver_imports_a_matcher():
    for traits in METHODS.values():
        if traits.matcher:
            import_module(f"peer.matching.{traits.matcher}")
    homes = {matcher.__module__ for matcher in subclasses(BaseMatcher)} | {"peer.matching.merging"}
    assert {"peer.matching.panm.matcher", "peer.matching.auto.gated_panm"} <= homes
    for folder in ROUND_AND_DRIVERS:
        files = [*(ROOT / folder).rglob("*.py")]
        assert files
        for file in files:
            source = file.read_text(encoding="utf-8")
            imports = re.findall(r"from (peer\.matching[\w.]*) import (\([^)]*\)|.*)", source)
            modules = {*re.findall(r"import (peer\.matching[\w.]*)", source)}
            for module, names in imports:
                modules |= {module, *(f"{module}.{name}" for name in re.findall(r"\w+", names))}
            assert modules.isdisjoint(homes), file


def test_what_is_known_of_the_networks_passes_the_gate():
    models = {j: np.full(4, j, np.float32) for j in range(3)}
    plain = PulledModels([1, 2], [], models.__getitem__, list, list)
    assert Networks.of(plain) == Networks(plain.model, trainable=None, mixer=None)
    pulled = plain._replace(model=Networks(plain.model, trainable=3))
    judged = rules.gate(Plan(n=3, defence={"gate": True}), pulled, [1.0, 1.0, 9.0])
    accepted, refused, model, _, _ = judged
    assert (accepted, refused, Networks.of(judged).trainable) == ([1], [2], 3)
    assert model(1) is models[1]
