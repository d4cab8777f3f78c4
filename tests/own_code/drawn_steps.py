"""A user's loaders, step, attributes and measure, drawn from a seed, and the plain loop of them.

The functions at its end are those of the program `in_use`, for the command `peer`.
"""

import random
import threading
from contextlib import contextmanager
from dataclasses import dataclass

import torch
from torch import nn
from torch.nn import functional
from torch.utils import data as td

from tests.own_code.made_up import is_probed

SITES = ("north", "south")
LOADERS = (
    "shuffled",
    "subclass",
    "whole batches",
    "batch sampler",
    "own generator",
    "list",
    "iterable",
    "dataset method",
)
MEASURES = {
    "number": ("hits", "max"),
    "named numbers": ("hits", "max"),
    "of samples": ("hits", "max"),
    "error": ("error", "min"),
    "negative": ("likelihood", "max"),
    "negative and low": ("energy", "min"),
}
"""The name and the direction of the number that decides, by what `evaluate` returns."""
ATTRIBUTES = ("none", "number", "tensor", "list", "on a part")
CALLS = ("sites", "run", "peer")
GIVEN_TO_STEP = []
"""The loaders that any step has got."""
STRANGE_INPUTS = []
"""What any `forward` has got from others than the step, `evaluate` and the check for other code."""
_USERS = threading.local()
in_use = None


@dataclass(frozen=True)
class OwnCode:
    seed: int
    loader_kind: str
    measure: str | None
    attribute: str
    validates: bool
    layer: str
    has_schedule: bool
    call: str
    method: str

    @classmethod
    def drawn(cls, seed):
        """Any eight seeds in a row have all loaders and calls."""
        pick = random.Random(seed).choice
        measure = pick([*MEASURES, None])
        call = CALLS[seed % len(CALLS)]
        averaging = "random" if call == "peer" else "fedavg"  # the command has no coordinator
        return cls(
            seed=seed,
            loader_kind=LOADERS[seed % len(LOADERS)],
            measure=measure,
            attribute=pick(ATTRIBUTES),
            validates=measure is not None and pick((False, True)),
            layer=pick(("none", "batch norm", "dropout")),
            has_schedule=pick((False, True)),
            call=call,
            method=pick((averaging, "panm-loss", "panm-grad", "auto", "auto")),
        )

    def loader(self, site, count):
        draw = torch.Generator().manual_seed(1000 * self.seed + 2 * count + SITES.index(site))
        y = torch.arange(count) % 3
        x = 1 + torch.randn(count, 5, generator=draw) + 2 * functional.one_hot(y, 5)
        samples = td.TensorDataset(x, y)
        batches = [*zip(x.split(6), y.split(6), strict=True)]
        pairs = [[*range(start, count, 4)] for start in range(4)]
        return {
            "shuffled": lambda: td.DataLoader(samples, 6, shuffle=True),
            "subclass": lambda: _Halving(td.TensorDataset(2 * x, y), 6),
            "whole batches": lambda: td.DataLoader(batches, batch_size=None),
            "batch sampler": lambda: td.DataLoader(samples, batch_sampler=pairs),
            "own generator": lambda: td.DataLoader(samples, 6, shuffle=True, generator=draw),
            "list": lambda: batches,
            "iterable": lambda: _Iterable(batches),
            "dataset method": lambda: td.DataLoader(_Rolling(x, y), 6),
        }[self.loader_kind]()

    def site(self, name):
        """Return new loaders: (train, test) or (train, validation, test)."""
        counts = (36, 24, 30) if self.validates else (36, 30)
        return tuple(self.loader(name, count) for count in counts)

    def module(self):
        torch.manual_seed(self.seed)
        return _Net(self)

    def step(self, module, batches, t):
        GIVEN_TO_STEP.append(batches)
        with _users_code():
            if self.loader_kind == "shuffled" or self.layer == "dropout":
                torch.manual_seed(t)  # or else the plain loop would need panmesh's seeds
            if self.loader_kind == "dataset method":
                batches.dataset.roll(t)
            if t == 1:
                module.optimiser = torch.optim.Adam(module.parameters(), 0.05)
                if self.has_schedule:
                    module.schedule = torch.optim.lr_scheduler.StepLR(module.optimiser, 1, 0.7)
            module.train()
            for x, y in batches:
                self._set_attribute(module, x)
                module.optimiser.zero_grad()
                functional.cross_entropy(module(x), y).backward()
                module.optimiser.step()
            if self.has_schedule:
                module.schedule.step()

    def _set_attribute(self, module, x):
        if self.attribute == "number":
            module.centre += 0.2 * (float(x.mean()) - module.centre)
        elif self.attribute == "tensor":
            module.centre = 0.8 * module.centre + 0.2 * x.mean(0)
        elif self.attribute == "list":
            module.means.append(float(x.mean()))
        elif self.attribute == "on a part":
            module.hidden.gain = 0.9 * module.hidden.gain + 0.1 * float(x.std())

    @torch.no_grad()
    def evaluate(self, module, batches):
        with _users_code():
            pairs = [(module.eval()(x), y) for x, y in batches]
        outputs, y = map(torch.cat, zip(*pairs, strict=True))
        hits = outputs.double().softmax(1)[torch.arange(len(y)), y]
        error = float(-hits.log().mean())
        return {
            "number": float(hits.mean()),
            "named numbers": {"error": error, "hits": hits.mean()},
            "of samples": hits,
            "error": error,
            "negative": {"likelihood": -error},
            "negative and low": -1000 * float(hits.mean()),
        }[self.measure]

    def score(self, module, site):
        """Return the number that decides, on a site's test loader."""
        returned = self.evaluate(module, self.site(site)[-1])
        if isinstance(returned, dict):
            returned = returned[MEASURES[self.measure][0]]
        return float(torch.as_tensor(returned, dtype=torch.float64).mean())

    def plain_loop(self, site, rounds):
        module = self.module()
        batches = self.site(site)[0]
        for t in range(1, rounds + 1):
            self.step(module, batches, t)
        return module.eval()


@contextmanager
def _users_code():
    _USERS.is_running = True
    try:
        yield
    finally:
        _USERS.is_running = False


class _Halving(td.DataLoader):
    def __iter__(self):
        return ((x / 2, y) for x, y in super().__iter__())


class _Iterable:
    def __init__(self, batches):
        self._batches = batches

    def __iter__(self):
        return iter(self._batches)


class _Rolling(td.TensorDataset):
    shift = 0

    def roll(self, t):
        self.shift = 5 * t

    def __getitem__(self, number):
        return super().__getitem__((number + self.shift) % len(self))


class _Net(nn.Module):
    """Its outputs depend on each attribute that the step may set."""

    def __init__(self, program):
        super().__init__()
        self.centre = 0.0
        self.means = [0.0]
        self.hidden = nn.Linear(5, 8)
        self.hidden.gain = 1.0
        layers = {"none": nn.Identity(), "batch norm": nn.BatchNorm1d(8), "dropout": nn.Dropout()}
        self.middle = layers[program.layer]
        self.last = nn.Linear(8, 3)

    def attributes(self):
        return torch.as_tensor(self.centre).tolist(), self.means, self.hidden.gain

    def forward(self, x):
        if not getattr(_USERS, "is_running", False) and not is_probed():
            STRANGE_INPUTS.append(x)
        x = x - self.centre - sum(self.means) / len(self.means)
        return self.last(self.middle(self.hidden.gain * self.hidden(x)).tanh())


def data_0():
    return in_use.sites[SITES[0]]


def data_1():
    return in_use.sites[SITES[1]]


def model():
    return in_use.program.module()


def train(module, batches, t):
    in_use.program.step(module, batches, t)


def evaluate(module, batches):
    return in_use.program.evaluate(module, batches)
