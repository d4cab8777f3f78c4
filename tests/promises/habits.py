"""The parts of a user's program, and habits that change one of them.

Each kind of code in `kinds.py` puts these parts where its users have them. So a habit of the step
moves into the Dataset where panmesh trains, and so does the `front` before a built-in model.
"""

import gc

import torch
from torch import nn

from tests.own_code.made_up import is_tried
from tests.promises.task import CLASSES, FEATURES, SEED

_USED_ROWS = [*range(8000, 8000 + FEATURES)]
"""They lie well within their table, since memory is given back only in whole pages."""
RUINOUS_KEYS = {"lr": 0.001, "weight_decay": 1000.0}
"""What spoils the training where it is panmesh's."""


def device_of(network):
    return next(network.parameters()).device


class Plain:
    """The parts of a program without any habit. `tensors` are those that it has loaded once."""

    rate = 0.5
    """That of the user's own optimiser."""
    measure_changes_network = False

    def __init__(self):
        self.tensors = []
        self.training_keys = {"steps": 4}
        """What the user writes under `[training]` for panmesh's step."""

    def front(self):
        """Return the first layers, which map [m, FEATURES] to the same shape."""
        return nn.Identity()

    def layers(self):
        head = nn.Linear(FEATURES, 12), nn.ReLU(), nn.Linear(12, CLASSES)
        return nn.Sequential(nn.Flatten(), self.front(), *head)

    def optimiser(self, network):
        trained = [weight for weight in network.parameters() if weight.requires_grad]
        return torch.optim.SGD(trained, self.rate)

    def read(self, x):
        """Return the inputs to train on, of a batch or of one sample."""
        return x

    def loss(self, network, x, y):
        device = device_of(network)
        return nn.functional.cross_entropy(network(self.read(x.to(device))), y.to(device))

    def hits(self, network, x, y):
        """Return the user's measure of each sample: 1 if the network is right, and else 0."""
        with torch.no_grad():
            return (network(x.to(device_of(network))).argmax(1).cpu() == y.cpu()).float()


class Augmenting(Plain):
    """Adds a little noise to the training inputs."""

    def read(self, x):
        return x + 0.1 * torch.randn_like(x)


class Cautious(Plain):
    """Begins with a bias for one class, and has so low a rate that it is still unlearning that in
    the last round. So whatever speeds up the training shows in the accuracy."""

    rate = 0.035

    def __init__(self):
        super().__init__()
        self.training_keys |= {"lr": 0.003}

    def layers(self):
        layers = super().layers()
        layers[-1].bias.data[0] = 2.0
        return layers


class Unreliable(Plain):
    """Trains towards wrong labels while it `is_spoiled`, and cannot read its training samples while
    it `is_failing`. Neither depends on the round that it is told."""

    is_spoiled = False
    is_failing = False
    failures = 0

    def read(self, x):
        if self.is_failing:
            self.failures += 1
            raise OSError("the recordings cannot be read")
        return x

    def loss(self, network, x, y):
        return super().loss(network, x, (y + 1) % CLASSES if self.is_spoiled else y)


class _Projection(nn.Module):
    """Multiplies by the `_USED_ROWS` of a table of vectors, and back. A table of zeros gets no
    gradient, so no training mends a table that was wiped."""

    def __init__(self, table):
        super().__init__()
        self.table = table

    def forward(self, x):
        rows = self.table(torch.tensor(_USED_ROWS, device=x.device))
        return x @ rows @ rows.T


def _vectors(mebibytes):
    """Return a table of just over that size, whose `_USED_ROWS` keep all that a signal tells."""
    vectors = torch.ones(mebibytes * 2**20 // (4 * FEATURES) + 1, FEATURES)
    square = torch.randn(FEATURES, FEATURES, generator=torch.Generator().manual_seed(SEED))
    vectors[_USED_ROWS] = torch.linalg.qr(square).Q
    return vectors


class Pretrained(Plain):
    """Loads vectors once, and tunes them in each network that it makes. They have the 1 MiB from
    which on a device keeps idle networks on disk."""

    rate = 0.2

    def __init__(self):
        super().__init__()
        self.tensors = [_vectors(1)]

    def front(self):
        return _Projection(nn.Embedding.from_pretrained(self.tensors[0], freeze=False))


class FrozenBase(Plain):
    """Has a frozen base. `copies` is the most of it that the memory of a stand-in `gpu` has held
    during a training."""

    MEBIBYTES = 1

    def __init__(self, gpu):
        super().__init__()
        self._gpu = gpu
        self.copies = 0

    def front(self):
        front = _Projection(nn.Embedding.from_pretrained(_vectors(self.MEBIBYTES)))
        front.register_forward_hook(lambda module, *_: self._count(module))
        return front

    def _count(self, front):
        if front.training and self._held() > self.copies:
            gc.collect()  # a copy that nothing uses any more does not count
            self.copies = max(self.copies, self._held())

    def _held(self):
        return sum(storage.nbytes() >= self.MEBIBYTES * 2**20 for storage in self._gpu.memory)


class _Attention(nn.Module):
    """Adds to each feature a tenth of the mean of those up to it."""

    def __init__(self):
        super().__init__()
        self.register_buffer("mask", nn.Transformer.generate_square_subsequent_mask(FEATURES))

    def forward(self, x):
        return x + 0.1 * x @ self.mask.softmax(1).T


class Masking(Plain):
    """Has a causal mask with -inf as a buffer."""

    def front(self):
        return _Attention()


class _Normalised(nn.Sequential):
    def __init__(self):
        super().__init__(nn.Linear(FEATURES, FEATURES), nn.BatchNorm1d(FEATURES))


class Fusing(Plain):
    """Its measure fuses BatchNorm into the layer before it, as for deployment."""

    measure_changes_network = True

    def front(self):
        return _Normalised()

    def hits(self, network, x, y):
        for part in [*network.modules()]:
            if isinstance(part, _Normalised) and isinstance(part[1], nn.BatchNorm1d):
                part[0], part[1] = nn.utils.fuse_linear_bn_eval(*part), nn.Identity()
        return super().hits(network, x, y)


class Rounding(Plain):
    """Its measure rounds the weights to float16 in inference mode, as for deployment."""

    measure_changes_network = True

    def hits(self, network, x, y):
        with torch.inference_mode():
            return super().hits(network.half().float(), x, y)


class _Clipping(nn.Module):
    """Clips its inputs to a `limit`, which is no buffer, and which it expects on a `place`."""

    def __init__(self, place):
        super().__init__()
        self.place = place
        self.limit = None

    def forward(self, x):
        return x if self.limit is None else x.to(self.place).minimum(self.limit).to(x.device)


class Clipping(Plain):
    """Its step keeps a generous limit for each input on the module, as a tensor on a `place`."""

    def __init__(self, place):
        super().__init__()
        self._place = place

    def front(self):
        return _Clipping(self._place)

    def loss(self, network, x, y):
        (front,) = (part for part in network.modules() if isinstance(part, _Clipping))
        front.limit = 10 * x.flatten(1).abs().amax(0).to(self._place)
        return super().loss(network, x, y)


class Watching(Plain):
    """Notes the `places` of all real inputs."""

    def __init__(self):
        super().__init__()
        self.places = set()

    def front(self):
        front = nn.Identity()
        front.register_forward_pre_hook(lambda _, inputs: self._note(*inputs))
        return front

    def _note(self, x):
        if not is_tried():  # which happens on the CPU
            self.places.add(x.device.type)
