"""The kinds of a user's PyTorch code. A row knows only the interface `Program`."""

import contextlib
import functools
from typing import NamedTuple

import torch
from torch import nn
from torch.utils.data import DataLoader, Dataset, TensorDataset

import panmesh
from peer.plan.tables.data import TablePlan
from tests.promises.habits import Plain
from tests.promises.task import BATCH, SEED, Samples


class Ending(NamedTuple):
    """What a site is told at the end: its `accuracy`, its verdict's `outcome` and that verdict's
    lead over the model alone. `network` is what its user loads. A figure is None if none is told.
    """

    accuracy: float | None
    outcome: str | None
    lead: float | None
    network: nn.Module


class Result(NamedTuple):
    """The figures of an `Ending`, and the user's own measure of the `loaded` network. Its `outputs`
    are those for the scored samples."""

    told: float | None
    outcome: str | None
    lead: float | None
    loaded: float
    outputs: torch.Tensor


class Program:
    """A user's program for some `sites`, made of `parts`.

    It `needs_intervals` if its verdicts are to be judged. This class has what the kinds in PyTorch
    share, which differ in their `code`.
    """

    has_own_step = False

    def __init__(self, parts, sites, *, has_validation, device="cpu", needs_intervals=False):
        self.parts = parts
        self.sites = sites
        self.has_validation = has_validation
        self.device = device
        self.needs_intervals = needs_intervals

    def code(self):
        """Return the arguments by which panmesh gets the code."""
        raise NotImplementedError

    def founding(self):
        """Return the options of `bootstrap init`, and the keys that the user then edits."""
        return {"model": "custom"}, {"training": self.training_keys()}

    def among_strangers(self):
        """Return the program as the manual advises it for a site that may be like no other."""
        return self

    def training_keys(self):
        return {} if self.has_own_step else self.parts.training_keys

    def settings(self, index):
        """Return those of the device of a site."""
        return self.code() | {"data": self.loaders(index), "device": self.device}

    def simulate(self, method, rounds, **keys):
        """Run all sites in this process, as the manual advises. Return their `Result`s."""
        result = panmesh.simulate_sites(
            {f"site-{index}": self.loaders(index) for index in range(len(self.sites))},
            methods=method,
            rounds=rounds,
            seeds=SEED,
            plan={"training": self.training_keys(), **keys},
            metric="accuracy",
            device=self.device,
            **self.code(),
        )
        endings = []
        for row in result.scores:
            if row["method"] == method:
                verdict = result.verdicts.get(row["site"], {})
                told = row.get("accuracy"), verdict.get("outcome"), verdict.get("difference")
                endings.append(Ending(*told, result.models[row["site"]].module()))
        return self.results(endings)

    def results(self, endings):
        """Return the sites' `Result`s. All networks are loaded by now, so it shows if one of them
        has changed another."""
        results = []
        for index, (*told, network) in enumerate(endings):
            samples = self.scored_samples(index)
            loaded = self.accuracy(network, samples)
            with torch.no_grad():
                outputs = network(self.prepared(samples).x.to(self.device)).cpu()
            results.append(Result(*told, loaded, outputs))
        return results

    def load(self, state):
        """Return the network that a device has in use."""
        return panmesh.load_model(state, model=self.code()["model"], device=self.device).module()

    def saved_files(self):
        """Return the names of the files that the program itself saves."""
        return set()

    def scored_samples(self, index):
        """Return the samples on which a site's scores are to be taken."""
        return self.sites[index].test

    def accuracy(self, network, samples):
        """Return the user's own measure of a loaded network."""
        return float(self.parts.hits(network.to(self.device), *self.prepared(samples)).mean())

    def prepared(self, samples):
        """Return samples as the network takes them."""
        return samples

    def training_set(self, samples):
        """Return their Dataset. It does the user's reading, unless a step of the user's does."""
        if self.has_own_step or type(self.parts).read is Plain.read:
            return TensorDataset(*samples)
        return _ReadOnAccess(samples, self.parts.read)

    def loaders(self, index):
        train, validation, test = map(self.prepared, self.sites[index])
        held_out = [validation, test] if self.has_validation else [test]
        whole = [_in_one_batch(samples) for samples in held_out]
        return DataLoader(self.training_set(train), BATCH, shuffle=True), *whole

    def evaluate(self, network, loader):
        return {"accuracy": torch.cat([self.parts.hits(network, x, y) for x, y in loader])}

    def train(self, network, loader, t):
        if not hasattr(network, "optimiser"):
            network.optimiser = self.parts.optimiser(network)
        for x, y in loader:
            network.optimiser.zero_grad()
            self.parts.loss(network, x, y).backward()
            network.optimiser.step()


class _ReadOnAccess(Dataset):
    def __init__(self, samples, read):
        self._samples = samples
        self._read = read

    def __len__(self):
        return len(self._samples.y)

    def __getitem__(self, index):
        return self._read(self._samples.x[index]), self._samples.y[index]


def _in_one_batch(samples):
    return DataLoader(TensorDataset(*samples), len(samples.y))


@contextlib.contextmanager
def own_seed():
    """Let the user's program draw from its own seed, whatever panmesh has drawn before."""
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(SEED)
        yield


class BuiltIn(Program):
    """panmesh's `mlp`, on features that the user's own `front` has made."""

    def code(self):
        return {"model": "mlp"}

    def founding(self):
        return {"roles": TablePlan()}, {"model": "mlp", "training": self.training_keys()}

    def training_keys(self):
        return {"optimiser": "adamw", "lr": 0.02} | self.parts.training_keys

    def settings(self, index):
        return {"data": self.loaders(index), "device": self.device}

    def load(self, state):
        return panmesh.load_model(state, device=self.device).module()

    @functools.cached_property
    def _front(self):
        with own_seed():
            return self.parts.front().to(self.device)

    def prepared(self, samples):
        with torch.no_grad():
            features = self._front(samples.x.flatten(1).to(self.device))
        return Samples(features.cpu().reshape(samples.x.shape), samples.y)


class Module(Program):
    """A module, which panmesh trains and scores."""

    def code(self):
        return {"model": self.parts.layers}


class Evaluate(Program):
    """A module and its measure."""

    def code(self):
        return {"model": self.parts.layers, "evaluate": self.evaluate}


class Step(Program):
    """A module and its training step."""

    has_own_step = True

    def code(self):
        return {"model": self.parts.layers, "train": self.train}


class Both(Step):
    """A module, its training step and its measure."""

    def code(self):
        return super().code() | {"evaluate": self.evaluate}


class Lightning(Step):
    """A LightningModule, whose `validation_step` logs the measure."""

    def code(self):
        return {"model": self.lightning_module}

    def loaders(self, index):
        """Held-out samples are a list of one batch. For an interval, a DataLoader is validated
        eleven times in each comparison, which takes longer than all else together."""
        train, *validation, test = super().loaders(index)
        return train, *map(list, validation), test if self.needs_intervals else list(test)

    def lightning_module(self):
        import lightning

        parts = self.parts

        class Classifier(lightning.LightningModule):
            def __init__(self):
                super().__init__()
                self.layers = parts.layers()

            def forward(self, x):
                return self.layers(x)

            def training_step(self, batch, _):
                return parts.loss(self, *batch)

            def validation_step(self, batch, _):
                self.log("accuracy", parts.hits(self, *batch).mean())

            def configure_optimizers(self):
                return parts.optimiser(self)

        return Classifier()
