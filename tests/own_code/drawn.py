"""A user's data, module, task and training, drawn from a seed, with the plain loop that they mean.

`python -m tests.own_code.test_invariants FIRST LAST` checks many of them.
"""

import math
import random
from dataclasses import dataclass

import torch
from torch import nn
from torch.nn import functional
from torch.nn.utils.rnn import pad_sequence
from torch.utils import data as td

from tests.own_code.made_up import is_probed

SITES = ("north", "south")
SHAPES = ((7,), (3, 6), (5, 5, 3), (1, 4, 4), (6, 2, 1), None, None)
"""None stands for sequences of several lengths."""
DTYPES = (
    torch.float32,
    torch.float32,
    torch.float64,
    torch.half,
    torch.uint8,
    torch.int32,
    torch.long,
)
OUTPUTS = {
    "classes": (4,),
    "one logit": (1,),
    "number": (1,),
    "positive number": (1,),
    "findings": (3,),
    "numbers": (3,),
    "mask": (1, 2, 3),
    "mask of classes": (4, 2, 3),
}
SEEN = []
"""The inputs that any `forward` has got, and whether it was training."""


@dataclass(frozen=True)
class Program:
    seed: int
    shape: tuple | None
    dtype: torch.dtype
    container: str
    form: str
    sampler: str
    collation: str
    padding: tuple[int, str]
    augments: bool
    batch: int
    task: str
    output: str
    layer: str
    training: str
    call: str
    method: str

    @classmethod
    def drawn(cls, seed):
        pick = random.Random(seed).choice
        shape = pick(SHAPES)
        container = pick(("loader", "loader", "stream", *(("arrays", "dataset") if shape else ())))
        has_loader = container in ("loader", "stream")
        forms = ("pair", "pair", "dict", "two inputs", "dict and label", "with a name")
        samplers = ("in order", "shuffled", "weighted", "subset", "own batches")
        return cls(
            seed=seed,
            shape=shape,
            dtype=pick(DTYPES),
            container=container,
            form="pair" if container == "arrays" else pick(forms),
            sampler=pick(samplers) if container == "loader" else "in order",
            collation=pick(("plain", "plain", "sorting", "doubling")) if has_loader else "plain",
            padding=(pick((0, 120)), pick(("left", "right"))),
            augments=container != "arrays" and pick((False, False, True)),
            batch=pick((4, 7, 16)),
            task=pick(["classes", *OUTPUTS]),
            output=pick(("tensor", "squeezed", "dict", "tuple")),
            layer=pick(("none", "batch norm", "buffer")),
            training=pick(("ours", "ours", "step", "kept optimiser", "training_step")),
            call=pick(("sites", "sites", "sites", "run", "topology")),
            method=pick(("fedavg", "panm-loss", "panm-grad", "auto")),
        )

    @property
    def is_regression(self):
        return "number" in self.task

    def samples(self, site, is_test):
        """Return (x, y) for each sample. Values lie in 1 to 100, so that no padding is one."""
        draw = torch.Generator().manual_seed(4 * self.seed + 2 * SITES.index(site) + is_test)
        found = []
        for _ in range(21 if is_test else 43):
            shape = self.shape or (int(torch.randint(5, 12, (), generator=draw)),)
            x = (1 + 99 * torch.rand(shape, generator=draw, dtype=torch.float64)).to(self.dtype)
            found.append((x, self._label(x.flatten().float().repeat(2)[:6] / 100)))
        return found

    def _label(self, shares):
        return {
            "classes": (4 * shares[0]).long().clamp(max=3),
            "one logit": (shares[:1] > 0.5).float(),
            "number": 200 + 30 * shares[:1],
            "positive number": 3 * shares[0],
            "findings": (shares[:3] > 0.5).float(),
            "numbers": 5 * shares[:3],
            "mask": (shares > 0.5).reshape(1, 2, 3).float(),
            "mask of classes": (4 * shares).long().clamp(max=3).reshape(2, 3),
        }[self.task]

    def formed(self, x, y, extra, name):
        return {
            "pair": (x, y),
            "dict": {"x": x, "extra": extra, "target": y},
            "two inputs": (x, extra, y),
            "dict and label": ({"extra": extra, "x": x}, y),
            "with a name": (x, y, name),
        }[self.form]

    def taken_apart(self, batch):
        """Return x, y and the extra input, which is None where there is none."""
        if self.form == "dict":
            return batch["x"], batch["target"], batch["extra"]
        if self.form == "dict and label":
            return batch[0]["x"], batch[1], batch[0]["extra"]
        if self.form == "two inputs":
            return batch[0], batch[2], batch[1]
        return batch[0], batch[1], None

    def collate(self, samples):
        pairs = [self.taken_apart(sample)[:2] for sample in samples]
        if self.collation == "sorting":
            pairs.sort(key=lambda pair: (len(pair[0]), float(pair[0].float().sum())))
        inputs, labels = zip(*pairs, strict=True)
        x = pad_sequence(inputs, True, *self.padding)
        x = 2 * x if self.collation == "doubling" else x
        lengths = torch.tensor([*map(len, inputs)])
        return self.formed(x, torch.stack(labels), lengths, ["a.png"] * len(x))

    def loader(self, site, is_test):
        dataset = _Samples(self, self.samples(site, is_test), self.augments and not is_test)
        how = {"batch_size": self.batch}
        sampler = "in order" if is_test else self.sampler
        if self.container == "stream":
            dataset = _Stream(dataset)
        elif sampler == "shuffled":
            how |= {"shuffle": True, "drop_last": True}
        elif sampler == "weighted":
            how["sampler"] = td.WeightedRandomSampler([1.0, 4.0] * 15 + [0.0] * 13, 40)
        elif sampler == "subset":
            how["sampler"] = td.SubsetRandomSampler(range(30))
        elif sampler == "own batches":
            how = {"batch_sampler": [[*range(start, 30, 6)] for start in range(6)]}
        if self.shape is None or self.collation != "plain":
            how["collate_fn"] = self.collate
        return td.DataLoader(dataset, **how)

    def site(self, name):
        """Return a site's data as the user gives them."""
        if self.container == "arrays":
            sides = [td.default_collate(self.samples(name, is_test)) for is_test in (False, True)]
            return tuple(part.numpy() for side in sides for part in side)
        loaders = self.loader(name, False), self.loader(name, True)
        return tuple(own.dataset for own in loaders) if self.container == "dataset" else loaders

    def module(self):
        torch.manual_seed(self.seed)
        return (_Trained if self.training == "training_step" else _Net)(self)

    def outputs(self, module, batch):
        x, y, extra = self.taken_apart(batch)
        output = module(x, extra)
        output = output["logits"] if self.output == "dict" else output
        output = output[0] if self.output == "tuple" else output
        return output.reshape(len(x), *OUTPUTS[self.task]), y

    def loss(self, module, batch):
        outputs, y = self.outputs(module, batch)
        if "classes" in self.task:
            return functional.cross_entropy(outputs, y, label_smoothing=0.1)
        if self.is_regression:
            return functional.smooth_l1_loss(outputs, y.reshape(outputs.shape))
        return functional.binary_cross_entropy_with_logits(outputs, y)

    @torch.no_grad()
    def score(self, network, site):
        """Return the RMSE or the accuracy on the site's test loader."""
        pairs = [self.outputs(network, batch) for batch in self.loader(site, True)]
        outputs, y = map(torch.cat, zip(*pairs, strict=True))
        if self.is_regression:
            return float((outputs.flatten() - y.flatten()).square().mean().sqrt())
        answers = outputs.argmax(1) if "classes" in self.task else outputs > 0
        return float((answers == y).float().mean())

    def step(self, module, batches, t):
        if self.training == "step" or not hasattr(module, "optimiser"):
            module.optimiser = torch.optim.Adam(module.parameters(), 0.02)
        for batch in batches:
            module.record(batch, t)
            module.optimiser.zero_grad()
            self.loss(module, batch).backward()
            module.optimiser.step()


class _Samples(td.Dataset):
    def __init__(self, program, samples, augments):
        self.program = program
        self.pairs = samples
        self.augments = augments

    def __len__(self):
        return len(self.pairs)

    def __getitem__(self, number):
        x, y = self.pairs[number]
        if self.augments and random.random() < 0.5:
            x = x.flatten().flip(0).reshape(x.shape)
        return self.program.formed(x, y, len(x), "a.png")


class _Stream(td.IterableDataset):
    def __init__(self, samples):
        self.samples = samples

    def __iter__(self):
        return map(self.samples.__getitem__, range(len(self.samples)))


TRAINED_ON = []
"""The batches that any step has got, with its module and round."""


class _Net(nn.Module):
    """Its outputs depend on the order of the axes, on the padding's side, and on its length."""

    def __init__(self, program):
        super().__init__()
        self.program = program
        self.hidden = nn.Linear(7, 8)
        self.norm = nn.BatchNorm1d(8) if program.layer == "batch norm" else nn.Identity()
        self.last = nn.Linear(8, math.prod(OUTPUTS[program.task]))
        if program.layer == "buffer":
            self.register_buffer("places", torch.arange(3), persistent=False)

    def record(self, batch, t):
        TRAINED_ON.append((self, t, batch))

    def forward(self, x, extra=None):
        if self.training or not is_probed():
            SEEN.append((x.clone(), extra, self.training))
        values = x.flatten(1).float() / 50 - 1
        lengths = torch.zeros(len(x)) if extra is None else extra / 10
        features = torch.column_stack([values[:, :5], values.mean(1), lengths])
        outputs = self.last(self.norm(self.hidden(features)).tanh())
        if self.program.task == "positive number":
            outputs = functional.softplus(outputs)
        outputs = outputs.reshape(len(x), *OUTPUTS[self.program.task])
        return {
            "tensor": outputs,
            "squeezed": outputs.squeeze(),
            "dict": {"hidden": features, "logits": outputs},
            "tuple": (outputs, features),
        }[self.program.output]


class _Trained(_Net):
    def training_step(self, batch, number):
        self.record(batch, 0)
        return self.program.loss(self, batch)

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), 0.02)
