"""Checks by running a user's step whether it trains the very outputs and label that are scored.

That is shown if one of torch's loss functions gets these two. Otherwise the step gets other values
in place of the outputs, and its gradient must move them towards the label. For this a batch repeats
one sample: mixing then changes nothing, and a loss that only ranks samples moves nothing. Where
the step only augments its inputs, the module gets the loader's own for these checks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, suppress
from functools import partial
from itertools import islice
from typing import Any, Final

import torch
from torch import Tensor

from peer.compute.dry_step import DISTANCES, OF_CLASSES, OF_PROBABILITIES, WITH_LINK, Seen
from peer.compute.seeding import seeded
from peer.data.sources.own_module import batches
from peer.data.sources.own_module.labels import LabelPart
from peer.data.sources.own_module.scan import Scan
from peer.data.sources.own_module.trial_runs import Found, TrialRuns

NO_LOSS: Final = "the step reaches no backward when it is tried on a small batch"
OTHER_INPUTS: Final = "the step changes the inputs before it calls the model"
OTHER_TARGET: Final = "the step does not train the model's outputs to equal the label"
UNKNOWN_LOSS: Final = "the step's loss is no plain comparison with a part of the batch"
PLACEHOLDERS: Final = "all test samples have the same label, which may be a placeholder"

_SAMPLES: Final = 3
"""[choice] Samples of different labels, on all of which the step must bear the guess out."""
_DRAWS: Final = 8
"""[choice] A step that augments half of its batches shows that in so many calls."""
_MOST_SHIFT: Final = 0.5
_MOST_STRETCH: Final = 2.0
"""[choice] An augmentation moves the mean of the inputs by at most this share of their deviation,
and changes that deviation by at most this factor."""
_AGREEING: Final = 0.9
"""[choice] The share of a gradient that must lead towards the label."""
_NEAR: Final = 0.02
"""[choice] How far outputs are put above and below a number, as a share of its size."""
_BY_CHANCE: Final = 1e-3
"""[choice] Test labels that are all equal count as placeholders if that is less likely."""


class Certainty:
    """Tries the step of the `runs` on samples of a `scan`, with the module that was `found`.

    `label` is the part that is scored; None where the step's or the module's own loss is.

    Attributes:
        means_other_outputs: after a `doubt`, whether the step's loss shows that the outputs are no
            logits of classes, or no positive numbers in the label's unit.
    """

    def __init__(self, runs: TrialRuns, scan: Scan, found: Found, label: LabelPart | None) -> None:
        self._runs = runs
        self._scan = scan
        self._found = found
        self._calling = found.calling
        self._label = label
        self._trains = True
        self._has_noise = False
        self.is_augmented = False
        self.means_other_outputs = False

    def doubt(self, *, has_own_task: bool) -> str:
        """Return why the guess is not certain; nothing if it is. A task of the user's says itself
        what the outputs mean, so only the inputs are checked then."""
        doubt = self._doubt(has_own_task=has_own_task)
        if doubt and self._has_noise:  # dropout may be all that has changed the outputs
            self._trains = False
            doubt = self._doubt(has_own_task=has_own_task) and doubt
        if doubt in (OTHER_INPUTS, OTHER_TARGET) and self._only_augments():
            self.is_augmented, self._trains, self.means_other_outputs = True, True, False
            return self.doubt(has_own_task=has_own_task)
        return doubt

    def _only_augments(self) -> bool:
        """Tell whether the step changes the inputs at random, and leaves their level and scale.

        Inputs that it always changes alike, as by standardising them, are no longer those that a
        score or a prediction would get.
        """
        if self.is_augmented:
            return False
        given, drawn = [], []
        for batch in map(self._repeating, self._places()):
            inputs = batches.inputs_of(batches.parts_of(batch), self._calling)
            given += batches.tensors_in(inputs)[:1]
            drawn.append(self._drawn_inputs(batch))
        if not (given and all(drawn)):
            return False
        is_random = any(not _are_equal(x, draws[0]) for draws in drawn for x in draws)
        # Noise widens single draws, and flips or crops blur their mean.
        single = _values([x for draws in drawn for x in draws])
        means = _values([_mean_of_draws(draws) for draws in drawn])
        loaders = _values(given)
        is_level = (single.mean() - loaders.mean()).abs() <= _MOST_SHIFT * single.std()
        is_shrunk = _MOST_STRETCH * single.std() < loaders.std()
        is_stretched = means.std() > _MOST_STRETCH * loaders.std()
        return is_random and bool(is_level and not (is_shrunk or is_stretched))

    def _drawn_inputs(self, batch: Any) -> list[Tensor]:
        """Return what the step makes of the one sample of a batch, under several seeds."""
        draws: list[Tensor] = []
        for seed in range(_DRAWS):
            with self._runs.begun(self._found, batch, trains=True, seed=seed) as seen:
                for x in batches.tensors_in(seen.inputs)[:1]:
                    # A generator of the step's own may begin alike in each call, but not each row.
                    draws += [*x] if self._calling.is_batch_first and x.ndim else [x]
        return draws

    def _begun(
        self, batch: Any, on_use: Callable[[Tensor], None] | None = None
    ) -> AbstractContextManager[Seen]:
        return self._runs.begun(
            self._found, batch, trains=self._trains, on_use=on_use, undoes_changes=self.is_augmented
        )

    def _repeating(self, place: int) -> Any:
        """Return a batch that has only one sample."""
        return self._scan.fixed_batch([place] * (1 if self._scan.is_apart else 2))

    def _doubt(self, *, has_own_task: bool) -> str:
        places = self._places()
        first = self._scan.fixed_batch(
            places[:1] if self._scan.is_apart else (places * 2)[:_SAMPLES]
        )
        seen, outputs = self._run(first)
        if has_own_task and (seen.loss is None or self._keeps_inputs(seen, first)):
            return ""
        if seen.loss is None:
            return NO_LOSS
        if self._label is None:
            return "" if self._is_plain_loss(seen, first, outputs) else UNKNOWN_LOSS
        if self._keeps_inputs(seen, first) and self._has_known_loss(seen, first, outputs):
            return ""
        self.means_other_outputs = self._has_other_use(seen, first, outputs)
        return self._doubt_on_single_samples(places, has_own_task=has_own_task)

    def _doubt_on_single_samples(self, places: Sequence[int], *, has_own_task: bool) -> str:
        for place in places:
            batch = self._repeating(place)
            seen, outputs = self._run(batch)
            if not self._keeps_inputs(seen, batch):
                return OTHER_INPUTS
            is_shown = has_own_task or self._has_known_loss(seen, batch, outputs)
            if not (is_shown or self._leads_to_label(batch, outputs)):
                return OTHER_TARGET
        return ""

    def _places(self) -> list[int]:
        """Return some samples whose labels differ: a step may change only some labels."""
        column = self._scan.columns[self._calling.label or self._calling.inputs[0].name]
        by_label = {digest: place for place, digest in enumerate(column.digests)}
        return [*islice(by_label.values(), _SAMPLES)]

    def _run(self, batch: Any) -> tuple[Seen, Tensor | None]:
        """Return what the step does, and what is scored of the module as the step has set it up."""
        calling = self._calling
        outputs = None
        with self._begun(batch) as seen:
            self._has_noise |= seen.has_drawn
            with suppress(Exception), seeded(0), torch.no_grad():
                is_loss = self._label is None
                output = self._runs.output(self._found.module, calling, batch, labelled=is_loss)
                if is_loss:
                    outputs = batches.losses_of(output)[0]
                else:
                    outputs = batches.logits_of(output, calling.output)
        return seen, outputs

    def _keeps_inputs(self, seen: Seen, batch: Any) -> bool:
        """Tell whether the module gets the loader's values. An untrained network may answer alike
        to all inputs, so its outputs cannot show that."""
        parts = batches.parts_of(batch)
        given = batches.tensors_in([parts, batches.inputs_of(parts, self._calling)])
        firsts = [x for call in seen.calls for x in batches.tensors_in(call)[:1]]
        return not firsts or any(_are_equal(x, own) for x in firsts for own in given)

    def _label_of(self, batch: Any) -> Tensor:
        """Return the label of a batch as it is scored."""
        assert self._label is not None
        parts = batches.parts_of(batch)
        label = (parts | batches.inputs_of(parts, self._calling))[self._calling.label or ""]
        return self._label.as_scored(label, self._found.reading)

    def _has_known_loss(self, seen: Seen, batch: Any, outputs: Tensor | None) -> bool:
        """Tell whether the step lowers one of torch's losses of these outputs and this label."""
        names: tuple[str, ...] = (*OF_CLASSES, *OF_PROBABILITIES, *WITH_LINK[:1])
        if self._found.reading.is_quantity:
            names = (*DISTANCES, *OF_PROBABILITIES)
        label = self._label_of(batch)
        return outputs is not None and any(
            known.name in names
            and _are_equal(known.outputs, outputs)
            and _are_equal(known.target, label)
            and _gradient(seen, [known.result]).sum() > 0
            for known in seen.known_losses
        )

    def _has_other_use(self, seen: Seen, batch: Any, outputs: Tensor | None) -> bool:
        """See `means_other_outputs`. They may be features, or the logarithm of a price."""
        assert self._label is not None
        label = self._label_of(batch)
        if outputs is None or self._calling.label_kind == "binary":
            return False
        if not self._found.reading.is_quantity:
            is_one_logit = outputs.numel() == len(label)
            return not is_one_logit and outputs.numel() not in seen.ignored
        of_label = [own.name for own in seen.known_losses if _are_equal(own.target, label)]
        is_of_label = not set(of_label) <= set(WITH_LINK)
        return self._label.is_positive and bool(seen.known_losses) and not is_of_label

    def _is_plain_loss(self, seen: Seen, batch: Any, returned: Tensor | None) -> bool:
        """Tell whether a lower loss on other samples surely means a better model.

        That is so of a loss that `forward` returns and the step lowers, and of one comparison with
        a part of the batch. Any other may be one of several, as in a GAN, or fall as a model fails.
        """
        assert seen.loss is not None
        if self._calling.returns_loss:
            if returned is None:
                return False
            return bool(self._gradient_at(batch, returned, returned).sum() > 0)
        parts = batches.tensors_in(batches.parts_of(batch))
        return any(
            _are_equal(known.result.mean(), seen.loss.mean())
            and any(_are_equal(known.target, part) for part in parts)
            for known in seen.known_losses
        )

    def _leads_to_label(self, batch: Any, outputs: Tensor | None) -> bool:
        """Tell whether the step's gradient moves the outputs towards the label."""
        with suppress(RuntimeError, IndexError):  # this sample's label has another shape
            return outputs is not None and all(
                push.clamp(min=0).nansum() > _AGREEING * push.abs().nansum()
                for push in self._pushes(batch, outputs.float())
            )
        return False

    def _pushes(self, batch: Any, outputs: Tensor) -> list[Tensor]:
        """Return how strongly the step pushes each output towards its label, in each trial."""
        label = self._label_of(batch).to(outputs.device)
        gradient_at = partial(self._gradient_at, batch, outputs)
        reading = self._found.reading
        if reading.is_quantity:
            return _around_numbers(gradient_at, label.float().reshape(outputs.shape))
        if label.numel() == outputs.numel() and reading.classes in (None, 2):
            undecided = torch.full_like(outputs, 0.5 * self._calling.gives_probabilities)
            return [gradient_at(undecided) * torch.where(label > 0.5, -1, 1).reshape_as(outputs)]
        gradient = gradient_at(torch.full_like(outputs, float(outputs.mean())))
        if self._calling.label_kind == "classes":
            gradient = gradient.movedim(self._calling.class_axis, -1)
        return [_for_classes(gradient, label, reading.classes)]

    def _gradient_at(self, batch: Any, outputs: Tensor, values: Tensor) -> Tensor:
        """Return the gradient of the step's loss where it gets `values` in place of the `outputs`.
        All three have one shape. It is zero if the step does not use these outputs."""
        places: list[Tensor] = []

        def replace(tensor: Tensor) -> None:
            if all(tensor is not own for own in places) and _are_equal(tensor, outputs):
                tensor.data = values.to(tensor).reshape(tensor.shape).clone()
                places.append(tensor)

        with self._begun(batch, on_use=replace) as seen:
            gradient = _gradient(seen, places)
        return gradient.reshape(outputs.shape) if gradient.numel() else torch.zeros_like(outputs)


def _values(tensors: Sequence[Tensor]) -> Tensor:
    """Return all values [m] of some tensors."""
    return torch.cat([x.cpu().float().flatten().nan_to_num() for x in tensors])


def _mean_of_draws(draws: Sequence[Tensor]) -> Tensor:
    return torch.stack([x.float() for x in draws if x.shape == draws[0].shape]).mean(dim=0)


def _around_numbers(gradient_at: Callable[[Tensor], Tensor], label: Tensor) -> list[Tensor]:
    """Return how strongly outputs just above, and just below, the label are pushed towards it."""
    sizes = label.nan_to_num().abs()
    distance = _NEAR * (sizes + (sizes.mean() or 1))
    return [side * gradient_at(label.nan_to_num() + side * distance) for side in (1, -1)]


def _for_classes(gradient: Tensor, label: Tensor, classes: int | None) -> Tensor:
    """Return how strongly the output of each label's class is pushed up against the others.

    `gradient` has the classes on its last axis. Labels that name no class are left out.
    """
    gradient = gradient.reshape(-1, classes or gradient.shape[-1])
    if label.numel() == gradient.numel():
        label = label.reshape(gradient.shape).argmax(dim=1)
    label = label.reshape(-1).long()
    is_class = (label >= 0) & (label < gradient.shape[1])
    gradient = gradient[is_class]
    return gradient.mean(dim=1) - gradient.gather(1, label[is_class, None])[:, 0]


def _gradient(seen: Seen, tensors: Sequence[Tensor]) -> Tensor:
    """Return the flat gradient of the step's loss, summed over some tensors of one size."""
    found: list[Tensor] = []
    if seen.loss is not None and tensors:
        with suppress(RuntimeError), torch.enable_grad():  # one of them has no gradient
            each = torch.autograd.grad(
                seen.loss.sum(), [*tensors], retain_graph=True, allow_unused=True
            )
            found = [own.float().flatten() for own in each if own is not None]
    return torch.stack(found).sum(dim=0) if found else torch.empty(0)


def _are_equal(x: Tensor, other: Tensor) -> bool:
    """Tell whether two tensors have the same values in the same order, but for rounding."""
    if x.numel() != other.numel() or {x.layout, other.layout} != {torch.strided}:
        return False
    is_half = any(own.dtype in (torch.half, torch.bfloat16) for own in (x, other))
    x, other = _comparable(x), _comparable(other)
    return bool((x - other).abs().sum() <= (0.05 if is_half else 1e-4) * other.abs().sum())


def _comparable(tensor: Tensor) -> Tensor:
    """Return a tensor's values [n] on the CPU, finite, and of a type that holds every other."""
    values = tensor.detach().cpu().flatten()
    return values.to(torch.complex128).nan_to_num()


def has_placeholders(scans: Sequence[Scan], found: Found) -> bool:
    """Tell whether all test samples have one label, which the training samples do not explain."""
    if found.calling.label is None:
        return False

    def labels(*, of_tests: bool) -> Iterator[bytes]:
        for scan in scans:
            if scan.is_test == of_tests:
                yield from scan.columns[str(found.calling.label)].digests

    tested = [*labels(of_tests=True)]
    if len(set(tested)) != 1:
        return False
    trained = [*labels(of_tests=False)]
    share = (trained.count(tested[0]) + 1) / (len(trained) + 1)
    # With one output, a label that never varies leaves nothing to measure.
    is_constant = share == 1 and found.reading.classes in (None, 2)
    return is_constant or share ** len(tested) < _BY_CHANCE
