"""The seventh kind of a user's code: a Flower app."""

import functools
from pathlib import Path

import numpy as np
import torch
from flwr.client import NumPyClient

import panmesh
from tests.promises import habits
from tests.promises.kinds import Ending, Program, own_seed
from tests.promises.task import SEED
from tests.support import hosted

_APP = Path(__file__).with_name("flower_app")
_PROGRAMS = {}
"""The program of each site."""


def client_fn(context):
    site = int(context.node_config["site"])
    return _Client(_PROGRAMS[site], site).to_client()


class Flower(Program):
    """A Flower app, which saves each model that it has trained in the working directory.

    It holds one `network`, and exchanges all tensors but the frozen ones. Flower has one
    evaluation, so the app gives that its validation samples if it has any.
    """

    has_own_step = True

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.network = self._new_network().to(self.device)
        self.initial_arrays = _arrays_of(self.network)
        self._asked = {"final": {"verdict": True}}

    def __reduce__(self):
        """A dry run is another process, which has no stand-in of a GPU."""
        on_cpu = functools.partial(Flower, has_validation=self.has_validation)
        return on_cpu, (habits.Plain() if self.device != "cpu" else self.parts, self.sites)

    def founding(self):
        return {"model": "flower"}, {"model": "flower", "training": None, **self._asked}

    def among_strangers(self):
        """Updates alone cannot show that all others conflict, so the evaluation data must."""
        self._asked["defence"] = {"gate": True}
        return self

    def settings(self, index):
        _PROGRAMS[index] = self
        return {"flower": _APP, "node_config": {"site": index}}

    def simulate(self, method, rounds, **keys):
        plan = {"n": len(self.sites), "method": method, "rounds": rounds, "seed": SEED}
        plan |= self._asked | {"final": self._asked["final"] | keys.pop("final", {}), **keys}
        _PROGRAMS.update(dict.fromkeys(range(len(self.sites)), self))
        endings = []
        for peer in hosted.run(plan, flower=_APP, node_config={"site": "{index}"}):
            verdict = peer.scores.verdict
            told = (None, None) if verdict is None else (verdict.outcome, verdict.difference)
            endings.append(Ending(peer.score, *told, self.load(peer.state)))
        return self.results(endings)

    def load(self, state):
        file = state.parent / "exported.npz"
        panmesh.export_model(state, file)
        with np.load(file) as arrays:
            return _with_arrays(self._new_network(), [*arrays.values()]).eval()

    def saved_files(self):
        return {_file_of(index) for index in range(len(self.sites))}

    def scored_samples(self, index):
        site = self.sites[index]
        return site.validation if self.has_validation else site.test

    def network_to_measure(self):
        """Return the app's network, or a new one for a measure that changes it."""
        return self._new_network() if self.parts.measure_changes_network else self.network

    def _new_network(self):
        with own_seed():
            return self.parts.layers()


class _Client(NumPyClient):
    def __init__(self, program, index):
        self._program = program
        self._index = index

    def get_parameters(self, config):
        return self._program.initial_arrays

    def fit(self, parameters, config):
        network = _with_arrays(self._program.network, parameters).train()
        loader = self._program.loaders(self._index)[0]
        self._program.train(network, loader, None)
        np.savez(_file_of(self._index), *_arrays_of(network))
        return _arrays_of(network), len(loader.dataset), {}

    def evaluate(self, parameters, config):
        network = _with_arrays(self._program.network_to_measure(), parameters).eval()
        samples = self._program.scored_samples(self._index)
        accuracy = self._program.accuracy(network, samples)
        return 1 - accuracy, len(samples.y), {"accuracy": accuracy}


def _file_of(index):
    return f"model-{index}.npz"


def _exchanged(network):
    trained = [weight for weight in network.parameters() if weight.requires_grad]
    return [*trained, *network.buffers()]


def _arrays_of(network):
    return [tensor.numpy(force=True).copy() for tensor in _exchanged(network)]


def _with_arrays(network, arrays):
    for tensor, values in zip(_exchanged(network), arrays, strict=True):
        tensor.data = torch.tensor(values, device=tensor.device)
    return network
