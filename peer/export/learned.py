"""A model that has learned: what it answers, and how it is written and pickled."""

from __future__ import annotations

import threading
import warnings
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, cast

import numpy as np
import numpy.typing as npt
from safetensors.numpy import load, save

from peer.base.files.atomic import OWNER_ONLY
from peer.base.files.shelf import LARGE, is_set_aside
from peer.base.files.user_files import user_path, write_output
from peer.base.logs import collected_warnings, warn_once
from peer.base.names import shown
from peer.base.progress import counted
from peer.base.user_code import user_code_errors
from peer.compute.surroundings import plain_torch
from peer.data.dataset.card import ModelCard, card_text, read_card
from peer.data.dataset.lazy_rows import makes_batches
from peer.data.pretrained.base import predicted_tokens
from peer.errors import PanmeshWarning, UserError
from peer.export.answers.intervals import LEVEL, bounds
from peer.export.answers.origin import chosen_in, without_federation
from peer.export.answers.printing import (
    described,
    network_warning,
    prediction_cells,
    prediction_records,
)
from peer.export.answers.threshold import checked_threshold
from peer.export.code_check import (
    check_model,
    marks_of,
    needed_attributes,
    probe_in,
    probe_of_model,
)
from peer.export.formats import programs
from peer.export.formats.endings import format_of
from peer.export.formats.torch_forms import TorchForms
from peer.export.inputs.kind import kind_of
from peer.export.inputs.table_tools import table_tools
from peer.export.own_code import remember_code, with_code
from peer.export.python_terms import in_python_terms
from peer.learning.blend.blend import SINGLE, single_in
from peer.learning.blend.network_cost import NetworkCost
from peer.learning.idle import attributes_read, idle_in, reminder_of, without_idle
from peer.learning.learner import (
    RECORDS,
    Learner,
    LocalState,
    WithOutputs,
    local_state,
    model_tensors,
    take_tensors,
)
from peer.learning.training.tallied_tasks import task_of_labels
from peer.learning.training.tasks import task_of
from peer.plan.catalog import LANGUAGE_MODEL
from peer.storage.checkpoint import Checkpoint, share_frozen
from peer.storage.made_alone import MARK
from peer.storage.model_files import beside_weights, file_form, scaled_last_layers
from peer.wording import flag

if TYPE_CHECKING:
    from torch import nn

    from peer.export.answers.loaded import LoadedModel

SINGLE_MARK = "network"
"""An export has the record of the single network in its metadata, since `load_state_dict` would
refuse a further tensor."""
CANDIDATE_MARK = "candidate"
_UNKNOWN = "only your own code knows what this module takes and gives"
_HOW_TO_CALL = (
    "forward gets exactly what you give: a tensor or an array, a tuple of arguments, or a dict of "
    "them by name"
)
_BASES = threading.RLock()
"""The lock of all models with a pretrained base, since they share its tokeniser and weights."""


class LearnedModel:
    """What a peer has learned, as `load_model` has read it. It does not change afterwards.

    Threads may share it, and pickle, joblib and `copy.deepcopy` give a model with the same answers.
    """

    def __init__(
        self, learner: Learner, card: ModelCard, checkpoint: Checkpoint, device: str = "cpu"
    ) -> None:
        if card.threshold is not None:
            checked_threshold(card.threshold, card)
        self.card = kind_of(card).trained_card(checkpoint.local)
        self.checkpoint = checkpoint
        self.device = device
        self._learner = learner
        self._single = single = single_in(checkpoint.local)
        self._has_probe = True
        self.candidate = chosen_in(checkpoint.local) if single is None else single.candidate
        """Which of a site's networks `network()` is, as a verdict's `parts` name them; "network" is
        the model alone. None where nothing has chosen."""
        # A learner loads each network's weights into one module, so it serves one call at a time.
        self._lock = threading.RLock() if card.base is None else _BASES

    def __repr__(self) -> str:
        return described(self.card)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle what an export holds. The learner itself cannot be copied: its weights are views
        of one vector, and pickle would give each a memory of its own."""
        # The machine that loads the pickle may have no GPU.
        return _unpickled, self._packed("cpu" if self.device == "cpu" else "auto")

    def _packed(self, device: str) -> tuple[bytes, dict[str, str], dict[str, Any]]:
        remember_code(self.card)
        checkpoint = self.checkpoint
        manifest = self._learner.manifest
        named = manifest.named(checkpoint.exported, checkpoint.local)
        if self.idle:
            named = without_idle(named, self._learner, self.idle)
        tensors = save(_in_c_order(named))
        facts = {
            "index": checkpoint.index,
            "frozen": manifest.frozen_digest,
            "is_made_alone": self.is_made_alone,
            "device": device,
        }
        return tensors, self._marks(), facts

    @cached_property
    def idle(self) -> list[str]:
        """The attributes and buffers that training has left on your module, and that no prediction
        reads. They may be samples, so exports and pickles lack them."""
        if self.card.factory is None:
            return []
        with self._lock, plain_torch():
            return idle_in(self._learner, self.checkpoint.local)

    def without_idle(self) -> LearnedModel:
        """Return the model as its files have it: without what is `idle`."""
        if not self.idle:
            return self
        warn_once(
            f"the file lacks what training has left in {shown(self.idle)}, which no prediction "
            "reads and which may be samples; " + flag("with_state", True) + " keeps it"
        )
        lean = _unpickled(*self._packed(self.device))
        lean._has_probe = self._has_probe
        return lean

    def _marks(self) -> dict[str, str]:
        """Return the `export_marks`, with the probe of a user's module."""
        checkpoint = self.checkpoint
        probe = None
        if self._has_probe:
            with self._lock, plain_torch():
                probe = probe_of_model(self._learner, self.card, checkpoint.exported)
        marks = export_marks(self.card, checkpoint.plan, checkpoint.t) | marks_of(probe)
        return marks if self.candidate is None else marks | {CANDIDATE_MARK: self.candidate}

    def _check_code(self, marks: dict[str, str], source: Path | str) -> None:
        """Raise OtherCodeError unless this model gives the outputs that its `_marks` have kept."""
        with plain_torch():
            check_model(self._learner, self.card, self.checkpoint.exported, probe_in(marks), source)

    def with_threshold(self, threshold: float | None) -> LearnedModel:
        """Return this model of two classes so that it answers with the second class wherever that
        has at least the probability `threshold`. None keeps the model as it is.

        Raises UserError for a number that is not between 0 and 1, and for any other model.
        """
        if threshold is None:
            return self
        card = replace(self.card, threshold=checked_threshold(threshold, self.card))
        chosen = LearnedModel(self._learner, card, self.checkpoint, self.device)
        chosen._lock = self._lock
        chosen._has_probe = self._has_probe
        chosen.candidate = self.candidate
        return chosen

    @property
    def is_made_alone(self) -> bool:
        """Whether a state's device has made it of its own rows, while it waited for the others."""
        return self.checkpoint.matcher == MARK

    @property
    def arrays(self) -> LocalState:
        """The model's tensors by name: its weights, and integers if it has any. They answer in the
        label's unit, and a PanmeshWarning gives the scale where no weights can take that in.
        A note names the attributes that a training step has set, which these lack, too."""
        self._note_attributes("the arrays are")
        if warning := _scale_warning(self.card):
            warnings.warn(warning, PanmeshWarning, stacklevel=2)
        arrays = self._arrays()
        arrays |= scaled_last_layers(arrays, self.card)
        return {name: own.copy() if is_set_aside(own) else own for name, own in arrays.items()}

    def _arrays(self) -> LocalState:
        with self._lock:
            named = model_tensors(self._learner, self.checkpoint.exported, self.checkpoint.local)
        return {n: own for n, own in named.items() if n not in (SINGLE, *RECORDS)}

    def _note_attributes(self, subject: str) -> None:
        if lack := self._lack_of_weights:
            warn_once(f"{subject} only the weights, {lack}")

    @cached_property
    def _needed_attributes(self) -> list[str]:
        """What a module lacks if it gets only this model's weights."""
        if self.card.factory is None:
            return []
        with self._lock, plain_torch():
            names = attributes_read(self._learner, self.checkpoint.local)
            return needed_attributes(self._learner, self.card, self.checkpoint.exported, names)

    @property
    def _lack_of_weights(self) -> str:
        """Says what the `_needed_attributes` are; "" without any."""
        if not (names := self._needed_attributes):
            return ""
        return (
            f"without {shown(names)}, which the training step has set on the module; the network() "
            "of load_model has all of it"
        )

    def predict(self, inputs: Any) -> npt.NDArray[Any]:
        """Return the class number [m] of each input, or its value in the label's unit.

        Inputs are raw rows (a data frame, a dict of one row, or a list of such), which may still
        have the label and the site. Or they are an array or a tensor [m, *shape] as the training's
        data were: bytes, or numbers that are scaled already. A pretrained model takes texts, or
        images as paths, images of Pillow or an array. A language model returns how each text goes
        on. `estimator().predict` answers with the labels in place of class numbers.

        A table's model takes an array as its `cells`, and gives a UserWarning that names the order
        of the columns. With a threshold, class 1 is the answer from that probability on.

        A module that was trained with `train` and `evaluate` is called with exactly the inputs: a
        tensor or an array, a tuple of arguments, or a dict of them. It answers as it does itself.

        Raises UserError when the inputs have another shape or scale, or are not finite numbers.
        """
        return self.classes_of(self._read(inputs))

    def estimator(self) -> Any:
        """Return the model as a fitted classifier or regressor of scikit-learn.

        It takes raw data frames, or with a UserWarning arrays with the columns `feature_names_in_`,
        whose order a stored model keeps. A classifier answers with labels, and has `predict_proba`
        in the order of its sorted `classes_`. It is a `FrozenEstimator`: `fit` and `clone` change
        nothing. Raises UserError for a custom task or a language model.
        """
        return table_tools().estimator(self)

    def coefficients(self) -> Any:
        """Return the federation's common linear model as a pandas data frame, with a row for the
        intercept and for each `term` of a `column`, in the federation's names and units.

        A `coefficient` is a change of the label. For classes it is a change of the log odds of a
        `class` against the federation's first one, and comes with its `odds_ratio`. For a
        long-tailed label it is a change of the logarithm, and comes with its `factor`. `estimated`
        is False where the fit has left an input out. The coefficients are penalised, and `predict`
        uses other models, too.

        Raises UserError without pandas, and if the model holds no common linear model.
        """
        with in_python_terms():
            return kind_of(self.card).coefficients(self.checkpoint.local)

    def module(self) -> nn.Module:
        """Return a copy of the whole model as a torch module on the CPU, in evaluation mode.

        It takes a table's `cells`, a frozen base's features, or else scaled inputs [m, *shape];
        your own module's come in their own types, in order or by name. It gives logits
        [m, classes], or values [m, 1] in the label's unit.

        Raises UserError for a LoRA adapter and a model without torch.
        """
        with self._lock, plain_torch(), in_python_terms():
            return self._forms.module()

    def network(self) -> nn.Module:
        """Return a copy of the trained network, of the class that its factory makes, on the CPU and
        in evaluation mode. It takes your batches, and answers in the label's unit. That of a table
        takes encoded inputs, and gives a standardised number.

        Under a `tailored` plan it is the federation's best network on the validation samples of all
        sites, unless the model alone is clearly better. It has the class prior in its last bias if
        that gives the same probabilities. Of any other ensemble it is the network with the largest
        weight. A PanmeshWarning says if it has nothing of the federation and what else `predict`
        uses, and tells the `network_cost`. Raises UserError as `module` does.
        """
        prior_bias = None if self._single is None else self._single.prior_bias
        with self._lock, plain_torch(), in_python_terms():
            network = self._forms.network(prior_bias)
        if warning := network_warning(self.card, self.checkpoint.local, self.candidate):
            warnings.warn(warning, PanmeshWarning, stacklevel=2)
        return network

    @property
    def network_cost(self) -> NetworkCost | None:
        """The scores of `network()` and of the ensemble, as the fields `network` and `blend`,
        beside `metric`, `samples` and `measured_on` ("test", or "validation" without test samples).
        It is None unless a `tailored` plan has made an ensemble of your own module."""
        return None if self._single is None else self._single.cost

    def inputs(self, inputs: Any) -> npt.NDArray[Any]:
        """Return what `predict` takes as the model takes it, [m, *shape]: of a frozen base, the
        features. Raises UserError."""
        found = self._read(inputs)
        return np.asarray(found) if makes_batches(found) else found

    def _read(self, inputs: Any) -> npt.NDArray[Any]:
        """Return the `inputs` for a public method, whose caller may be warned of them."""
        kind = kind_of(self.card)
        if self.card.base is not None:  # the base computes
            with self._lock, plain_torch(), collected_warnings(), in_python_terms():
                return kind.of_argument(inputs)
        # Without its own collection, a thread that collects notes would hear those on these rows.
        with collected_warnings(), in_python_terms():
            return kind.of_argument(inputs)

    def classes_of(self, inputs: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return the class [m] of each input [m, *shape] as the model takes it."""
        if self.card.task == LANGUAGE_MODEL:
            import torch

            texts = counted(torch.tensor(inputs), len(inputs), "writing")
            with self._lock, plain_torch():
                return np.array([*map(self._forms.adapted().continuation, texts)], dtype=object)
        if self.card.threshold is not None:
            is_positive = self.scores_of(inputs)[:, 1] >= self.card.threshold
            return is_positive.astype(np.int64)
        with self._lock, plain_torch():
            if self._loaded is not None:
                return self._loaded.predict(inputs)
            return self._learner.predict(self.checkpoint.exported, inputs)

    @cached_property
    def _loaded(self) -> LoadedModel | None:
        """What answers faster than the learner, for a large module of the user's."""
        if self._learner.manifest.whole_bytes < LARGE or self.card.factory is None:
            return None
        from peer.export.answers.loaded import loaded_model

        return loaded_model(self._learner, self.checkpoint.exported)

    def labels(self, classes: npt.NDArray[Any]) -> list[str]:
        """Return predictions as text: the names of classes, else numbers."""
        rows = prediction_cells(classes, self.card.schema.class_names, self.card.label_scale)
        return [" ".join(cells) for cells in rows]

    def scores(self, inputs: Any) -> npt.NDArray[Any]:
        """Return the task's scores of inputs as in `predict`: probabilities [m, classes], or values
        [m] in the label's unit, or a language model's perplexity [m, 1]. Raises UserError."""
        return self.scores_of(self._read(inputs))

    def outputs_of(self, inputs: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return what the task's loss gets, of inputs [m, *shape] as the model takes them."""
        with self._lock, plain_torch():
            if self._loaded is not None:
                return self._loaded.outputs(inputs)
            return cast(WithOutputs, self._learner).outputs(self.checkpoint.exported, inputs)

    def scores_of(self, inputs: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return the `scores` of inputs [m, *shape] as the model takes them."""
        outputs = self.outputs_of(inputs)
        if self.card.task == LANGUAGE_MODEL:
            return np.asarray(np.exp(outputs / predicted_tokens(inputs)))
        with plain_torch(), user_code_errors("the task's scores failed"):
            return task_of_labels(task_of(self.card.sources.task), self.card.calling).scores(
                outputs, self.card.label_scale
            )

    def interval(self, inputs: Any, level: float = LEVEL) -> npt.NDArray[Any]:
        """Return the lower and upper bound [m, 2] of a regression's label, in its unit, for inputs
        as in `predict`. Of rows like the site's own, about the share `level` (0.5 to 0.99) lie
        within them. Raises UserError where the model has stored too few held-out errors, or none.
        """
        found = self._read(inputs)
        return self.around(self.classes_of(found), level, inputs=found)

    def around(
        self,
        predicted: npt.NDArray[Any],
        level: float = LEVEL,
        *,
        inputs: npt.NDArray[Any] | None = None,
    ) -> npt.NDArray[Any]:
        """Return the `interval` [m, 2] of predictions [m] that are made already. Give their
        `inputs` [m, *shape] as the model takes them, since a width may depend on the row."""
        return bounds(predicted, level, self.card, self.checkpoint.local, inputs)

    def cells(self, rows: Any) -> npt.NDArray[np.floating[Any]]:
        """Return a data frame, or the table at a path, as an exported module takes it: [m,
        `columns`], of float32, or of float64 where `inputs_text` says so. Raises UserError."""
        if isinstance(rows, str):
            rows = user_path(rows)
        with collected_warnings(), in_python_terms():
            cells = table_tools().cells(rows, self.card)
        return cells.astype(programs.cell_type(self.card), copy=False)

    @property
    def columns(self) -> tuple[str, ...]:
        """The names of a table's columns in the order of `cells`; none for other data. Those that
        only the site's own models take come last."""
        return self.card.columns

    def inputs_text(self) -> str:
        """Say in a line what an exported module takes, which cannot notice a wrong order."""
        if self.has_adapter:
            return f"is an adapter: {self._forms.adapted().how_to_load()}"
        return kind_of(self.card).program_text()

    def records(self, inputs: npt.NDArray[Any], *, interval: bool = False) -> Iterator[list[str]]:
        """Yield a header, then row number, prediction and probabilities (a custom task's scores)
        of each input [m, *shape] as the model takes it; with `interval`, also its two bounds."""
        scores, predicted = self.scores_of(inputs), self.classes_of(inputs)
        around = self.around(predicted, inputs=inputs) if interval else None
        yield from prediction_records(self.card, predicted, scores, around)

    def export(self, out: Path | str, form: str | None = None, *, with_state: bool = False) -> None:
        """Write the model as safetensors, torch (torch.export) or onnx, or a LoRA adapter as the
        folder of peft. Without a `form`, the ending of `out` names it. Raises UserError.

        Each holds the model's card, as JSON: what inputs and classes mean. A module takes inputs
        that are scaled, but not standardised yet: it does that itself. That of a table takes its
        `cells`, and that of a regression answers in the label's unit. Beside the card, a module
        lists its `columns`, and under `cells` their kinds and categories: as JSON, in the extra
        files columns.json and cells.json, or in ONNX's metadata. A `threshold` stands there, too,
        for the caller to apply, since a module gives logits. What is `idle` is written only
        `with_state`.
        """
        if self.idle and not with_state:
            self.without_idle().export(out, form, with_state=True)
            return
        out = user_path(out)
        form = format_of(out, form, adapter=self.has_adapter)
        writers: dict[str, Callable[[Path], None]] = {
            "safetensors": self._write_safetensors,
            "torch": partial(self._write_program, programs.write_torch),
            "onnx": partial(self._write_program, programs.write_onnx),
            "peft": lambda folder: self._forms.adapted().save(folder, card_text(self.card)),
        }
        if form not in writers:
            raise UserError(f"there is no format {form!r}", f"there are {', '.join(writers)}")
        if not out.parent.is_dir():
            raise UserError(f"cannot write {out}: there is no folder {out.parent}")
        with self._lock, plain_torch():
            writers[form](out)

    def _write_program(
        self, write: Callable[[programs.Traceable, ModelCard, Path], None], out: Path
    ) -> None:
        write(self._forms.traceable(), self.card, out)

    def _write_safetensors(self, out: Path) -> None:
        local = self.checkpoint.local
        records = {name: local[name] for name in RECORDS if name in local}
        arrays, metadata = file_form(self._arrays() | records, self.card)
        metadata |= self._marks()
        if self._single is not None:
            metadata[SINGLE_MARK] = self._single.model_dump_json()
        names = self._forms.tied_names()
        arrays |= {name: arrays[first] for name, first in names.items() if first in arrays}
        arrays |= reminder_of(self._needed_attributes)
        write_output(out, save(_in_c_order(arrays), metadata=metadata), mode=OWNER_ONLY)

    @property
    def has_adapter(self) -> bool:
        """Whether it is a pretrained model with a LoRA adapter."""
        return self._forms.has_adapter

    @property
    def _forms(self) -> TorchForms:
        return TorchForms(self._learner, self.card, self.checkpoint.exported)


class OpaqueModel(LearnedModel):
    """The model of a module that the user's step has trained and the user's `evaluate` has scored.

    Making it raises ValueError for the attributes of another module.
    """

    def __init__(
        self, learner: Learner, card: ModelCard, checkpoint: Checkpoint, device: str = "cpu"
    ) -> None:
        from peer.export.formats.opaque_forms import OpaqueForms  # it imports torch

        super().__init__(learner, card, checkpoint, device)
        self._opaque = OpaqueForms(learner, checkpoint.exported)

    def __repr__(self) -> str:
        return f"<LearnedModel: your own {self._opaque.class_name}; network() returns it>"

    def network(self) -> nn.Module:
        """Return a new module of the factory with the trained weights and attributes, in its own
        types, on the CPU and in evaluation mode. Its `to` takes along the attributes that were on
        the model's GPU. A PanmeshWarning says if it has nothing of the federation. Raises UserError
        when the factory fails."""
        if origin := without_federation(self.candidate):
            warnings.warn(origin, PanmeshWarning, stacklevel=2)
        with self._lock, plain_torch(), in_python_terms():
            return self._opaque.network()

    def module(self) -> nn.Module:
        """Return the `network`, which is the whole model."""
        return self.network()

    def predict(self, inputs: Any) -> Any:
        """Return what the module returns for exactly these inputs, without gradients.

        A tuple has the arguments of `forward` in order, and a dict has them by name. Anything else
        is the only argument. Arrays become tensors of the same type. Raises UserError when
        `forward` fails.
        """
        with in_python_terms():
            return self.call(inputs, _HOW_TO_CALL)

    def call(self, inputs: Any, hint: str) -> Any:
        """Do what `predict` does, with this `hint` for an error."""
        with self._lock, plain_torch():
            return self._opaque.outputs(inputs, hint)

    def with_threshold(self, threshold: float | None) -> LearnedModel:
        """Return this model if there is no threshold. Raises UserError for any."""
        if threshold is not None:
            raise UserError(f"a threshold needs two classes, and {_UNKNOWN}", "leave it out")
        return self

    def _write_program(self, *_: Any, **__: Any) -> NoReturn:
        raise UserError(
            f"a program is traced with example inputs, and {_UNKNOWN}",
            "export it as safetensors, or give panmesh.load_model(STATE).network() and a batch of "
            "yours to torch.export.export or torch.onnx.export",
        )

    def _refuse(self, *_: Any, **__: Any) -> NoReturn:
        with in_python_terms():
            raise UserError(
                f"this needs a known kind of data and task, and {_UNKNOWN}",
                "call network(), or predict for the outputs of its forward",
            )

    # Each of these reads inputs or outputs by the card's schema, which is empty.
    _read = classes_of = outputs_of = labels = around = cells = _refuse
    estimator = coefficients = inputs_text = _refuse


def _scale_warning(card: ModelCard) -> str | None:
    """Return the warning for whoever takes tensors that lack the scale of `network()`."""
    calling, target = card.calling, card.label_scale
    if not beside_weights(card) or calling is None or target is None:
        return None
    from peer.data.sources.own_module.label_unit import scale_of  # it imports torch

    scale = scale_of(calling.unit, target)
    return (
        f"for the label's unit, multiply the outputs of these tensors by {scale.scale} and add "
        f"{scale.centre}; network() does that itself"
    )


def export_marks(card: ModelCard, plan: str, t: int) -> dict[str, str]:
    """Return the metadata of a safetensors export, made in round t of the plan of a digest."""
    return {"card": card_text(card), "plan": plan, "round": str(t)}


def _in_c_order(arrays: LocalState) -> LocalState:
    """`save` writes an array's memory as it lies, and so would scramble a transposed one."""
    return {name: np.asarray(array, order="C") for name, array in arrays.items()}


def learned_model(
    learner: Learner, card: ModelCard, checkpoint: Checkpoint, device: str
) -> LearnedModel:
    """Return the model of a learner that has a checkpoint's local state. Raises ValueError if that
    has the attributes of another module."""
    return (OpaqueModel if card.is_opaque else LearnedModel)(learner, card, checkpoint, device)


@plain_torch()
def model_of_tensors(
    card: ModelCard,
    tensors: LocalState,
    plan: str,
    t: int,
    *,
    with_frozen: bool = False,
    device: str = "cpu",
) -> LearnedModel:
    """Return the model of its named tensors, made in round t of the plan of a digest.
    `with_frozen`: its frozen weights are those among the tensors, not those that its factory makes.

    Raises ValueError for the tensors of another model, UserError when the card's cannot be built.
    """
    from peer.learning.build import rebuild

    learner = rebuild(card, tensors, device)
    if with_frozen:
        share_frozen(learner)
    model = take_tensors(learner, tensors)
    checkpoint = Checkpoint(plan, 0, t, model, model, {}, {}, local=local_state(learner))
    return learned_model(learner, card, checkpoint, device)


def _unpickled(tensors: bytes, marks: dict[str, str], facts: dict[str, Any]) -> LearnedModel:
    """Return the model of `LearnedModel.__reduce__`. Stored pickles name this function and give it
    these arguments. Raises UserError when the model's own code makes another model now."""
    card = with_code(read_card(marks["card"], Path("the pickle")))
    changed = UserError(
        "the pickled model does not fit what its factory makes now",
        "restore the factory's code and its frozen weights as they were",
    )
    try:
        model = model_of_tensors(
            card,
            load(tensors),
            marks["plan"],
            int(marks["round"]),
            with_frozen=not facts["frozen"],
            device=facts.get("device", "cpu"),
        )
    except ValueError as error:
        raise changed from error
    if model._learner.manifest.frozen_digest != facts["frozen"]:
        raise changed
    model._check_code(marks, "the pickle")
    model.candidate = marks.get(CANDIDATE_MARK, model.candidate)
    matcher = dict(MARK) if facts["is_made_alone"] else {}
    model.checkpoint = replace(model.checkpoint, index=facts["index"], matcher=matcher)
    return model


_unpickled.__module__ = "peer.export.model"  # the public path, which stays
