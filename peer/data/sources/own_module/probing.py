"""Tries a user's module on the user's batches, to find how it is called and what it learns.

The batch as the loader gives it comes first. A conversion is tried only after that has failed.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.base.user_code import user_code_errors
from peer.compute.seeding import seeded
from peer.compute.steps import has_training_step
from peer.data.dataset.calling import Calling, Conversion, Passing
from peer.data.dataset.fields import Field
from peer.data.sources.own_module import batches
from peer.data.sources.own_module.certainty import PLACEHOLDERS, Certainty, has_placeholders
from peer.data.sources.own_module.labels import LabelPart, Reading
from peer.data.sources.own_module.scan import Column, Scan
from peer.data.sources.own_module.step_checks import as_the_step_has_it
from peer.data.sources.own_module.trial_runs import Found, TrialRuns, last_operation
from peer.data.sources.spec import Request, flag, split_list
from peer.data.sources.torch_data.loaders import LABELS
from peer.errors import ModuleFailsError, UserError

_OF_TYPES: Final[tuple[tuple[Conversion, ...], ...]] = (
    (),
    ("float32",),
    ("float32", "pixels"),
    ("float32", "int64"),
    ("numbers",),
)
_BY_OWN_LOSS: Final = Reading("loss", False, "that is not the plain cross-entropy of its labels")


class Layout(NamedTuple):
    """The names of the parts that are inputs, and that of the label."""

    inputs: tuple[str, ...]
    label: str


def _layouts(
    columns: Mapping[str, Column], label: str | None, omitted: Sequence[str]
) -> list[Layout]:
    """Return the layouts to try, the most usual one first. Raises UserError.

    `label` is the part that the user has named. The inputs are all other parts. Where the module
    does not take these, they are the first ones, so that a weight, an index or a path may follow
    the label.
    """
    names = [name for name in columns if name not in omitted]
    if label is not None and label not in names:
        raise UserError(
            f"a batch has no part {label!r}", f"it has {shown(names)}", option="label", value=label
        )
    places = [name for name in names if name.isdecimal()]
    keys = [name for name in LABELS if name in names]
    labels = keys if places == ["0"] else places or keys or names
    found = []
    for chosen in [label] if label is not None else labels:
        others = [name for name in names if name != chosen]
        numbers = [name for name in others if columns[name].has_numbers]
        firsts = [numbers[:count] for count in range(len(numbers), 0, -1)]
        for inputs in filter(None, (*firsts[:1], others, *firsts[1:], others[:1])):
            found.append(Layout(tuple(inputs), chosen))

    def oddness(layout: Layout) -> tuple[bool, bool, int, int]:
        is_text = not columns[layout.label].has_numbers  # more often a path than a class
        is_label_between = names.index(layout.label) < names.index(layout.inputs[-1])
        used = sum(columns[name].has_numbers for name in layout.inputs)
        return (
            is_text,
            is_label_between and layout.label not in LABELS,
            -used,
            names.index(layout.label),
        )

    return sorted(dict.fromkeys(found), key=oddness)


def _passings(module: nn.Module, inputs: Sequence[str], *, is_tuple: bool) -> Iterator[Passing]:
    """Yield the ways in which the module may take these inputs; the only one may be a tuple."""
    usual = batches.usual_passing(module, inputs)
    filled = [*batches.parameters_of(module).values()][1 : len(inputs)]
    if usual == "in order" and any(own.name in LABELS and own.default is None for own in filled):
        return  # forward(x, labels=None) must not get its label as an input
    yield usual
    if usual == "as a dict" and len(batches.parameters_of(module)) >= len(inputs):
        yield "in order"
    elif usual == "in order" and not inputs[0].isdecimal():
        yield "as a dict"
    if usual == "in order" and is_tuple:
        yield "spread"
    if usual != "by name" and not inputs[0].isdecimal():
        yield "by name"  # as forward(**inputs) takes them


class _CannotTakeError(UserError):
    """The module fails on some inputs. That tells less than outputs which do not fit the label."""


class Probe:
    """Tries the request's module on the first of the `scans`, which all have the same parts.

    After `run`, `call_failure` says why the module has never given outputs; it is empty if it has.
    """

    def __init__(self, scans: Sequence[Scan], runs: TrialRuns, request: Request) -> None:
        self._runs = runs
        self._scans = scans
        self._request = request
        self._module: nn.Module | None = None
        self._made_for: object = None
        self._keeps_base = False
        self._has_quantity = False
        self._has_outputs = False
        self.call_failure = ""
        self._label = cache(lambda name: LabelPart(scans, name, request))

    def run(self) -> Found:
        """Return the first way that works. Raises UserError, with the most telling failure."""
        found = self._with_own_base() or self._first_way()
        calling = found.calling
        is_guessed = calling.has_step and not (calling.doubt or self._request.has_own_task)
        if is_guessed and has_placeholders(self._scans, found):
            return found._replace(calling=replace(calling, doubt=PLACEHOLDERS))
        return found

    def _with_own_base(self) -> Found | None:
        """Return the first way in which a frozen base keeps its type; None if one of 16 bits has
        no such way. A stored model goes on as it was trained."""
        stored = self._request.calling
        if stored is not None and not stored.keeps_base:
            return None
        self._keeps_base = True
        try:
            found = self._first_way()
        except UserError:
            if not self._runs.has_narrow_base:
                raise
            warn_once(
                "the frozen base takes twice its memory, since the model fails unless it is "
                "float32 as the trained layers are; to keep its type, cast between them in forward"
            )
            self._keeps_base, self._module = False, None
            self._runs.begin_anew()
            return None
        return found._replace(calling=replace(found.calling, keeps_base=self._runs.has_narrow_base))

    def _first_way(self) -> Found:
        options = self._request.options
        columns = self._scans[0].columns
        failures: list[UserError] = []
        of_module: list[UserError] = []
        doubtful: list[Found] = []
        candidates = _layouts(columns, options.get("label"), split_list(options.get("omit", "")))
        first = next(iter(columns))
        with seeded(0), torch.enable_grad():
            for layout in [*candidates, Layout((first,), first)]:
                # Beside another label, only the user's step can know that it trains an autoencoder.
                if layout.label in layout.inputs and candidates and not self._has_step():
                    break
                for calling in self._callings(layout):
                    try:
                        tried = self._checked(self._unless_it_takes_labels(self._tried(calling)))
                    except UserError as failure:
                        failures.append(failure)
                        if self._blames_module(failure, calling):
                            of_module.append(failure)
                        continue
                    is_sure = not tried.calling.doubt or self._is_stored(tried.calling)
                    if is_sure and not tried.reading.is_doubtful:
                        return tried
                    doubtful.append(tried)
            if doubtful:
                return min(doubtful, key=lambda own: bool(own.calling.doubt))
            telling = min(failures, key=lambda failure: isinstance(failure, _CannotTakeError))
            self.call_failure = "" if self._has_outputs else telling.message
            if found := self._by_own_loss(telling):
                return self._checked(found)
        if of_module and isinstance(telling, _CannotTakeError):
            telling = of_module[0]
            raise ModuleFailsError(telling.message, telling.hint) from telling.__cause__
        raise UserError(telling.message, telling.hint) from telling.__cause__

    def _is_stored(self, calling: Calling) -> bool:
        stored = self._request.calling
        if stored is None:
            return False
        return (stored.label, stored.label_kind) == (calling.label, calling.label_kind)

    def _checked(self, found: Found) -> Found:
        """Note whether a step bears a guess out. Raises UserError if it gives the outputs another
        meaning, so that not even predictions may read them as the label."""
        calling = found.calling
        if not calling.has_step:
            return found
        stored = self._request.calling
        if stored and stored.has_step and stored.label is None and calling.label and stored.inputs:
            raise UserError("the stored model is scored by its own loss")
        # A call reads its data several times, and a step may take long to begin.
        by_scan = self._request.sources.scans.setdefault("doubts", WeakKeyDictionary())
        doubts = by_scan.setdefault(self._scans[0], {})
        texts = self._request.sources.texts
        has_own_task = self._request.has_own_task
        key = (texts.model, texts.step, calling, found.reading.is_quantity, has_own_task)
        label = None if calling.label_kind == "loss" else self._label(str(calling.label))
        if key not in doubts:
            certainty = Certainty(self._runs, self._scans[0], found, label)
            doubt = certainty.doubt(has_own_task=has_own_task)
            doubts[key] = doubt, certainty.means_other_outputs, certainty.is_augmented
        doubt, means_other_outputs, is_augmented = doubts[key]
        if doubt and means_other_outputs and not (has_own_task or self._is_stored(calling)):
            raise UserError(doubt)
        return found._replace(calling=replace(calling, doubt=doubt, is_augmented=is_augmented))

    def _blames_module(self, failure: UserError, calling: Calling) -> bool:
        """Tell whether the module has raised an error on inputs like any stored model's."""
        stored = self._request.calling
        if failure.__cause__ is None or stored is None:
            return failure.__cause__ is not None
        if stored.is_ragged:
            return (calling.label, calling.conversions) == (stored.label, stored.conversions)
        return calling.inputs == stored.inputs

    def _unless_it_takes_labels(self, found: Found) -> Found:
        """Distrust a label under an unusual key if `forward` makes a loss of the whole batch: that
        may hold several labels, as the start and the end of an answer."""
        is_guessed = found.calling.label not in (*LABELS, self._request.options.get("label"))
        if is_guessed and found.calling.passing == "by name" and found.calling.returns_loss:
            return self._by_own_loss(UserError("the batch has several labels")) or found
        return found

    def _by_own_loss(self, failure: UserError) -> Found | None:
        """Return how the user's own loss scores a module that fits no task, if there is one: that
        of a `forward` which takes the whole batch, or else that of the step."""
        if (module := self._module) is None or self._request.has_own_task:
            return None
        columns = self._scans[0].columns
        names = tuple(name for name in columns if columns[name].has_numbers) or (*columns,)
        reading = _BY_OWN_LOSS._replace(is_quantity=self._has_quantity, reason=failure.message)

        def scored(inputs: tuple[str, ...]) -> Calling:
            calling = self._described(Layout(inputs, inputs[0]), ())
            passing = batches.usual_passing(module, inputs)
            return replace(
                calling, passing=passing, label=None, label_kind="loss", has_step=self._has_step()
            )

        with suppress(Exception):  # then it does not take the whole batch
            if batches.losses_of(
                self._runs.output(module, scored(names), self._runs.examples[0], labelled=False)
            ):
                return Found(replace(scored(names), returns_loss=True), reading, module)
        calling = scored(names[:1])
        has_loss = calling.has_step and self._runs.watched(calling).loss is not None
        return Found(calling, reading, module) if has_loss else None

    def _has_step(self) -> bool:
        is_by_module = self._module is not None and has_training_step(self._module)
        return self._runs.step is not None or is_by_module

    def _callings(self, layout: Layout) -> Iterator[Calling]:
        """Yield a layout with each of the conversions that give other inputs."""
        is_standardised = flag(self._request.options, "standardise")
        seen = set()
        of_axes: list[tuple[Conversion, ...]] = [()]
        if len(layout.inputs) == 1:
            of_axes += [("channels",), ("flat",)]
        for axes in of_axes:
            is_scalar = self._scans[0].columns[layout.inputs[0]].shapes == {()}
            was_flat = self._request.calling and "flat" in self._request.calling.conversions
            if "flat" in axes and not (is_scalar or was_flat or self._has_step()):
                return
            for types in _OF_TYPES[-1:] if is_standardised else _OF_TYPES:
                calling = self._described(layout, types + axes)
                # The inputs are the first loader's, and another loader may have other floats.
                key = calling.inputs, "pixels" in calling.conversions, "float32" in types
                if key not in seen:
                    seen.add(key)
                    yield calling

    def _described(self, layout: Layout, conversions: tuple[Conversion, ...]) -> Calling:
        """Return the shapes and types that the inputs have after some conversions."""
        fields = []
        is_ragged = has_bytes = False
        is_batch_first = True
        for name in layout.inputs:
            given = [batches.parts_of(batch)[name] for batch in self._runs.examples]
            tensors = [batches.converted(part, conversions) for part in given]
            if not isinstance(tensors[0], Tensor):
                fields.append(Field(name, (), "object"))
                is_batch_first = False
                continue
            has_bytes |= getattr(given[0], "dtype", None) == torch.uint8
            is_batch_first &= [x.shape[:1] for x in tensors] == [
                (size,) for size in self._runs.sizes
            ]
            shapes = {shape for scan in self._scans for shape in scan.columns[name].shapes}
            # Where all texts of a site are cut to one length, those of the next may be shorter.
            may_be_padded = self._scans[0].is_padded
            is_ragged |= len(shapes) > 1 or may_be_padded
            largest = torch.empty(1, *map(max, zip(*shapes, strict=False)), device="meta")
            shape = tuple(batches.converted(largest, conversions).shape[1:])
            dtype: Any = str(tensors[0].dtype).removeprefix("torch.")
            fields.append(Field(name, shape, dtype))
        return Calling(
            inputs=tuple(fields),
            conversions=tuple(own for own in conversions if has_bytes or own != "pixels"),
            is_ragged=is_ragged,
            is_batch_first=is_batch_first,
            keeps_base=self._keeps_base,
            label=layout.label,
            outputs=self._label(layout.label).likely_outputs,
        )

    def _module_for(self, calling: Calling) -> nn.Module:
        wanted: object = [own.shape for own in calling.inputs], calling.outputs
        wanted = "any" if self._runs.is_fixed else wanted
        if self._module is None or wanted != self._made_for:
            try:
                self._module = self._runs.made(calling, self._request.seed)
            except UserError as error:
                raise _CannotTakeError(error.message, error.hint) from error.__cause__
            # A lazy layer keeps the shape of the first inputs that reach it.
            self._made_for = None if any(map(is_lazy, self._module.parameters())) else wanted
        return self._module

    def _tried(self, calling: Calling) -> Found:
        """Return all that is known, if the module takes these inputs. Raises UserError."""
        module = self._module_for(calling)
        calling, logits = self._logits(module, calling)
        self._has_outputs = True
        self._check_channels(module, calling)
        name = str(calling.label)
        label = batches.as_tensor(batches.parts_of(self._runs.examples[0])[name])
        if is_input := name in [field.name for field in calling.inputs]:
            label = batches.converted(label, calling.conversions)
        if label is not None and label.shape[:1] != self._runs.sizes[:1]:
            raise UserError(
                f"a batch of {self._runs.sizes[0]} has labels of shape {tuple(label.shape)}",
                "axis 0 of the labels must count the samples",
            )
        shapes = tuple(logits.shape[1:]), () if label is None else tuple(label.shape[1:])
        if is_input and math.prod(shapes[0]) != math.prod(shapes[1]):
            raise _CannotTakeError(
                "a sample has no label, and the model does not give its input back",
                "let the Dataset give (input, label), or a dict",
            )
        reading = self._label(name).reading(*shapes)
        self._has_quantity |= reading.is_quantity
        # Where both axes could count the classes, a linear layer has made the last one.
        last_layer = [part for part in module.modules() if [*part.parameters(False)]][-1:]
        is_linear = [*map(type, last_layer)] == [nn.Linear] and logits.is_contiguous()
        is_binary = reading.kind == "binary" or (reading.classes == 2 and logits[0].numel() == 1)
        calling = replace(
            calling,
            label_kind=reading.kind,
            class_axis=reading.class_axes[-1 if is_linear else 0],
            gives_probabilities=is_binary and last_operation(logits).startswith("Sigmoid"),
            has_step=self._has_step(),
        )
        if calling.has_step:
            parts = batches.parts_of(self._runs.examples[0])
            watch = partial(self._runs.watched, calling)
            calling = as_the_step_has_it(calling, parts, logits, watch)
        self._runs.check_other_loaders(Found(calling, reading, module))
        return self._with_own_loss(Found(calling, reading, module), logits, label)

    def _logits(self, module: nn.Module, calling: Calling) -> tuple[Calling, Tensor]:
        """Return how the inputs are passed, and the logits of the first batch. Raises UserError."""
        shape = batches.factory_shape(calling.inputs)
        failures = []
        names = [field.name for field in calling.inputs]
        is_tuple = [field.dtype for field in calling.inputs] == ["object"]
        for passing in _passings(module, names, is_tuple=is_tuple):
            calling = replace(calling, passing=passing)
            try:
                with user_code_errors(f"the model cannot take inputs of shape {shape}"):
                    outputs = [
                        self._runs.output(module, calling, batch, labelled=False)
                        for batch in self._runs.examples
                    ]
            except UserError as failure:
                failures.append(failure)
                continue
            if self._label(str(calling.label)).is_single and not self._request.has_own_task:
                calling = replace(
                    calling, output=batches.place_of_logits(outputs[0], calling.outputs or 1)
                )
            outputs = [batches.logits_of(own, calling.output) for own in outputs]
            if not isinstance(outputs[0], Tensor):
                raise UserError(
                    f"the model gives {type(outputs[0]).__name__}, not logits",
                    "return a tensor, a tuple that begins with it, or a dict with the key logits",
                )
            if not outputs[0].is_floating_point():
                raise UserError(f"the model gives {outputs[0].dtype}, not logits of float32")
            outputs = [*map(batches.with_sample_axis, outputs, self._runs.sizes)]
            if [own.shape[:1] for own in outputs] != [(size,) for size in self._runs.sizes]:
                raise UserError(
                    f"the model gives {tuple(outputs[0].shape)} for {self._runs.sizes[0]} inputs",
                    "axis 0 of its outputs must count the samples",
                )
            return calling, outputs[0]
        failures.append(UserError(f"the model cannot take inputs of shape {shape}"))
        raise _CannotTakeError(failures[0].message, failures[0].hint) from failures[0].__cause__

    def _check_channels(self, module: nn.Module, calling: Calling) -> None:
        """Raise UserError if a factory has taken the height of images for their channels."""
        shape = (0, *calling.inputs[0].shape)
        first = next((part for part in module.modules() if isinstance(part, nn.Conv2d)), None)
        adapts = not self._runs.is_fixed or self._made_for is None
        is_misread = first is not None and (first.in_channels,) == shape[1:2]
        if adapts and is_misread and len(calling.inputs) == 1 and batches.has_channels_last(shape):
            raise _CannotTakeError(f"the model takes {shape[1]} channels")

    def _with_own_loss(self, found: Found, logits: Tensor, label: Tensor | None) -> Found:
        """Note whether `forward` returns a loss when it gets the label, as transformers' do."""
        calling, _, module = found
        if label is None or not batches.label_keyword(module, calling):
            return found
        losses = []
        with suppress(Exception):  # then the parameter is for something else
            losses = batches.losses_of(
                self._runs.output(module, calling, self._runs.examples[0], labelled=True)
            )
        if not losses or calling.label_kind == "custom":
            return found
        calling = replace(calling, returns_loss=True)
        if calling.label_kind == "classes":
            # A language model shifts its labels, so only its own loss can score it.
            by_class = logits.movedim(calling.class_axis, -1).flatten(0, -2)
            plain = nn.functional.cross_entropy(by_class, label.flatten().to(logits.device).long())
            if not torch.isclose(plain, losses[0], rtol=1e-5):
                return Found(replace(calling, label_kind="loss"), _BY_OWN_LOSS, module)
        return found._replace(calling=calling)
