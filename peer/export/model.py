"""Use of a peer's model: export to a file, and predictions.

Both need the state directory only: the newest checkpoint has the weights, `model.json` the
structure. A safetensors export holds both, too. Training data are not needed.
"""

from __future__ import annotations

import threading
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import numpy as np
import numpy.typing as npt
from pydantic import ValidationError
from safetensors import SafetensorError, safe_open
from safetensors.numpy import load, save

from peer.base.files.atomic import OWNER_ONLY
from peer.base.files.user_files import user_path, write_output
from peer.base.logs import collected_warnings
from peer.base.progress import counted
from peer.base.sources import is_object
from peer.base.user_code import BARE, HELD, check_importable, user_code_errors
from peer.compute.surroundings import plain_torch
from peer.data.dataset.card import ModelCard, card_text, read_card
from peer.data.dataset.dialect import FORMS, Dialect
from peer.data.dataset.lazy_rows import makes_batches
from peer.data.pretrained.base import Base, predicted_tokens
from peer.errors import PanmeshWarning, UserError
from peer.export import former_meanings
from peer.export.answers.intervals import LEVEL, bounds
from peer.export.answers.printing import described, digits_for, network_warning, prediction_cells
from peer.export.answers.threshold import checked_threshold
from peer.export.code_check import (
    check_model,
    check_same_code,
    marks_of,
    probe_in,
    probe_of_model,
    probe_of_unused,
)
from peer.export.formats import programs
from peer.export.formats.app_arrays import app_arrays, write_arrays
from peer.export.formats.programs import first_line
from peer.export.own_code import remember_code, with_code
from peer.export.prediction import Given, model_inputs, read_cells, read_inputs, without_tensors
from peer.export.python_terms import in_python_terms
from peer.learning.blend.blend import SINGLE, own_encoding_in, single_in
from peer.learning.blend.finishing import Finishing
from peer.learning.blend.network_cost import NetworkCost
from peer.learning.flower.arrays import LAYOUT
from peer.learning.learner import (
    Learner,
    LocalState,
    Vector,
    WithOutputs,
    frozen_tensors,
    local_state,
    restore,
    take_tensors,
)
from peer.learning.personal import PartlyPersonal
from peer.learning.task_check import TASK_METRICS
from peer.learning.training.tallied_tasks import task_of_labels
from peer.learning.training.tasks import Task, task_of
from peer.plan.catalog import HUB, LANGUAGE_MODEL
from peer.storage.checkpoint import Checkpoint, completed, follow_layout, usable_checkpoint
from peer.storage.generations import directory_in_use, warn_if_unfinished
from peer.storage.made_alone import MARK
from peer.storage.run_directory import replica_states
from peer.storage.state import MODEL_CARD
from peer.tables.export.columns import cell_columns, named_rows, warn_of_order
from peer.wording import either, flag

if TYPE_CHECKING:
    from torch import nn

    from peer.learning.modules.lora import Adapted
    from peer.learning.training.torch_learner import TorchLearner

FORMATS = {".safetensors": "safetensors", ".pt2": "torch", ".onnx": "onnx"}
_OPENERS = {".pt2": "torch.export.load", ".onnx": "an ONNX runtime"}
_SINGLE_MARK = "network"
"""An export has the record of the single network in its metadata, since `load_state_dict` would
refuse a further tensor."""
_BASES = threading.RLock()
"""The lock of all models with a pretrained base, since they share its tokeniser and weights."""


class LearnedModel:
    """What a peer has learned, as `load_model` has read it. It does not change afterwards.

    Threads may share it, and pickle, joblib and `copy.deepcopy` give a model with the same answers.
    """

    def __init__(
        self, learner: Learner, card: ModelCard, checkpoint: Checkpoint, device: str = "cpu"
    ) -> None:
        own, dialect = own_encoding_in(checkpoint.local), card.dialect
        if own is not None and dialect is not None:
            # A restart may have put newer rules on the card than this model was trained with.
            rules: dict[str, Any] = {key: dict(own.rules).get(key) for key in FORMS}
            dialect = replace(dialect, **rules)
        if card.threshold is not None:
            checked_threshold(card.threshold, card)
        self.card = replace(card, own=own, dialect=dialect)
        self.checkpoint = checkpoint
        self.device = device
        self._learner = learner
        self._single = single_in(checkpoint.local)
        self._has_probe = True
        # A learner loads each network's weights into one module, so it serves one call at a time.
        self._lock = threading.RLock() if card.base is None else _BASES

    def __repr__(self) -> str:
        return described(self.card)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle what an export holds. The learner itself cannot be copied: its weights are views
        of one vector, and pickle would give each a memory of its own."""
        remember_code(self.card)
        checkpoint = self.checkpoint
        manifest = self._learner.manifest
        tensors = save(_in_c_order(manifest.named(checkpoint.exported, checkpoint.local)))
        facts = {
            "index": checkpoint.index,
            "frozen": manifest.frozen_digest,
            "is_made_alone": self.is_made_alone,
            # The machine that loads the pickle may have no GPU.
            "device": "cpu" if self.device == "cpu" else "auto",
        }
        return _unpickled, (tensors, self._marks(), facts)

    def _marks(self) -> dict[str, str]:
        """Return the `export_marks`, with the probe of a user's module."""
        checkpoint = self.checkpoint
        probe = None
        if self._has_probe:
            with self._lock, plain_torch():
                probe = probe_of_model(self._learner, self.card, checkpoint.exported)
        return export_marks(self.card, checkpoint.plan, checkpoint.t) | marks_of(probe)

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
        return chosen

    @property
    def is_made_alone(self) -> bool:
        """Whether a state's device has made it of its own rows, while it waited for the others."""
        return self.checkpoint.matcher == MARK

    @property
    def arrays(self) -> LocalState:
        """The model's tensors by name: its weights, and integers if it has any. A PanmeshWarning
        gives the scale of a regression's label, if `network()` has that and these lack it."""
        _warn(former_meanings.of_arrays(self.card))
        return self._arrays()

    def _arrays(self) -> LocalState:
        named = self._learner.manifest.named(self.checkpoint.exported, self.checkpoint.local)
        named.pop(SINGLE, None)
        return named | frozen_tensors(self._learner)

    def predict(self, inputs: Any) -> npt.NDArray[Any]:
        """Return the class number [m] of each input, or its value in the label's unit.

        Inputs are raw rows (a data frame, a dict of one row, or a list of such), which may still
        have the label and the site. Or they are an array or a tensor [m, *shape] as the training's
        data were: bytes, or numbers that are scaled already. A pretrained model takes texts, or
        images as paths, images of Pillow or an array. A language model returns how each text goes
        on. `estimator().predict` answers with the labels in place of class numbers.

        A table's model takes an array as its `cells`, and gives a UserWarning that names the order
        of the columns. With a threshold, class 1 is the answer from that probability on.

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
        from peer.tables.export.estimator import frozen_estimator

        return frozen_estimator(self)

    def coefficients(self) -> Any:
        """Return the federation's common linear model as a pandas data frame, with a row for the
        intercept and for each `term` of a `column`, in the federation's names and units.

        A `coefficient` is a change of the label. For classes it is a change of the log odds of a
        `class` against the federation's first one, and comes with its `odds_ratio`. For a
        long-tailed label it is a change of the logarithm, and comes with its `factor`. `estimated`
        is False where the fit has left an input out. The coefficients are penalised, and `predict`
        blends other models, too.

        Raises UserError without pandas, and if the model holds no common linear model.
        """
        from peer.tables.export.coefficients import coefficients

        with in_python_terms():
            return coefficients(self.card, self.checkpoint.local)

    def module(self) -> nn.Module:
        """Return a copy of the whole model as a torch module on the CPU, in evaluation mode.

        It takes a table's `cells`, a frozen base's features, or else scaled inputs [m, *shape];
        your own module's come in their own types, in order or by name. It gives logits
        [m, classes], or values [m, 1] in the label's unit.

        Raises UserError for a LoRA adapter and a model without torch.
        """
        from peer.learning.modules.untouched import copied

        with self._lock, plain_torch(), in_python_terms():
            self._check_no_adapter()
            module = copied(programs.traceable(self._module(), self.card).module)
        _warn(former_meanings.of_module(self.card))
        return module

    def network(self) -> nn.Module:
        """Return a copy of the trained network, of the class that its factory makes, on the CPU and
        in evaluation mode. It takes your batches, and answers in the label's unit. That of a table
        takes encoded inputs, and gives a standardised number.

        Under a `tailored` plan it is the best network on the validation samples, with the class
        prior in its last bias if that gives the same probabilities. Of any other blend it is the
        network with the largest weight. A PanmeshWarning says what else `predict` uses, and tells
        the `network_cost`. Another says where release 0.5.0 took or gave other numbers. Raises
        UserError as `module` does.
        """
        from peer.export.modules import bare_network

        with self._lock, plain_torch(), in_python_terms():
            self._check_no_adapter()
            learner, model = self._torch_model()
            prior_bias = None if self._single is None else self._single.prior_bias
            network = bare_network(learner, model, prior_bias)
        if warning := network_warning(self.card, self.checkpoint.local):
            warnings.warn(warning, PanmeshWarning, stacklevel=2)
        _warn(former_meanings.of_network(self.card))
        return network

    @property
    def network_cost(self) -> NetworkCost | None:
        """The scores of `network()` and of the blend, as the fields `network` and `blend`, beside
        `metric`, `samples` and `measured_on` ("test", or "validation" without test samples). It is
        None unless a `tailored` plan has blended your own module."""
        return None if self._single is None else self._single.cost

    def inputs(self, inputs: Any) -> npt.NDArray[Any]:
        """Return what `predict` takes as the model takes it, [m, *shape]: of a frozen base, the
        features. Raises UserError."""
        found = self._read(inputs)
        return np.asarray(found) if makes_batches(found) else found

    def _read(self, inputs: Any) -> npt.NDArray[Any]:
        """Return the `inputs` for a public method, whose caller is warned of an array's order."""
        card = self.card
        if not (card.fields and card.calling):
            inputs = without_tensors(inputs)
        if card.base is not None:
            with self._lock, plain_torch(), collected_warnings(), in_python_terms():
                return model_inputs(inputs, card)
        named = named_rows(inputs) if card.columns else None
        # Without its own collection, a thread that collects notes would hear those on these rows.
        with collected_warnings(), in_python_terms():
            found = model_inputs(inputs if named is None else named, card)
        if card.columns and named is None:
            warn_of_order(cell_columns(card, np.shape(inputs)[-1]), stacklevel=3)
        return found

    def classes_of(self, inputs: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Return the class [m] of each input [m, *shape] as the model takes it."""
        if self.card.task == LANGUAGE_MODEL:
            import torch

            texts = counted(torch.tensor(inputs), len(inputs), "writing")
            with self._lock, plain_torch():
                return np.array([*map(self._adapted().continuation, texts)], dtype=object)
        if self.card.threshold is not None:
            is_positive = self.scores_of(inputs)[:, 1] >= self.card.threshold
            return is_positive.astype(np.int64)
        with self._lock, plain_torch():
            return self._learner.predict(self.checkpoint.exported, inputs)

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
        named = named_rows(rows)
        with collected_warnings(), in_python_terms():
            cells = read_cells(rows if named is None else named, self.card)
        return cells.astype(programs.cell_type(self.card), copy=False)

    @property
    def columns(self) -> tuple[str, ...]:
        """The names of a table's columns in the order of `cells`; none for other data. Those that
        only the site's own models take come last."""
        return self.card.columns

    def inputs_text(self) -> str:
        """Say in a line what an exported module takes, which cannot notice a wrong order."""
        if self.has_adapter:
            return f"is an adapter: {self._adapted().how_to_load()}"
        return programs.inputs_text(self.card)

    def records(self, inputs: npt.NDArray[Any], *, interval: bool = False) -> Iterator[list[str]]:
        """Yield a header, then row number, prediction and probabilities (a custom task's scores)
        of each input [m, *shape] as the model takes it; with `interval`, also its two bounds."""
        card, scores = self.card, self.scores_of(inputs)
        predicted, names = self.classes_of(inputs), card.schema.class_names

        def headings(word: str, width: int, known: Sequence[str]) -> list[str]:
            return [f"{word}_{name}" for name in (known if len(known) == width else range(width))]

        header = ["row", "prediction"]
        if predicted.ndim > 1:
            predicted = predicted.reshape(len(predicted), -1)
            header[1:] = headings("prediction", predicted.shape[1], card.labels)
        if scores.ndim != 2 or np.array_equal(scores, predicted):
            scores = np.empty((len(inputs), 0))
        word = "probability" if card.task == "classification" else "score"
        scored = headings(word, scores.shape[1], names or card.labels)
        digits = 7
        if interval:
            scored = ["lower", "upper"]
            scores = self.around(predicted, inputs=inputs)
            digits = digits_for(card.label_scale, digits)
        yield header + (["perplexity"] if card.task == LANGUAGE_MODEL else scored)
        for row, cells in enumerate(prediction_cells(predicted, names, card.label_scale)):
            yield [str(row), *cells, *(f"{score:.{digits}g}" for score in scores[row])]

    def export(self, out: Path | str, form: str | None = None) -> None:
        """Write the model as safetensors, torch (torch.export) or onnx, or a LoRA adapter as the
        folder of peft. Without a `form`, the ending of `out` names it. Raises UserError.

        Each holds the model's card, as JSON: what inputs and classes mean. A module takes inputs
        that are scaled, but not standardised yet: it does that itself. That of a table takes its
        `cells`, and that of a regression answers in the label's unit. Beside the card, a module
        lists its `columns`, and under `cells` their kinds and categories: as JSON, in the extra
        files columns.json and cells.json, or in ONNX's metadata. A `threshold` stands there, too,
        for the caller to apply, since a module gives logits.
        """
        out = user_path(out)
        form = format_of(out, form, adapter=self.has_adapter)
        writers: dict[str, Callable[[Path], None]] = {
            "safetensors": self._write_safetensors,
            "torch": lambda file: programs.write_torch(self._traceable(), self.card, file),
            "onnx": lambda file: programs.write_onnx(self._traceable(), self.card, file),
            "peft": lambda folder: self._adapted().save(folder, card_text(self.card)),
        }
        if form not in writers:
            raise UserError(f"there is no format {form!r}", f"there are {', '.join(writers)}")
        if not out.parent.is_dir():
            raise UserError(f"cannot write {out}: there is no folder {out.parent}")
        with self._lock, plain_torch():
            writers[form](out)

    def _write_safetensors(self, out: Path) -> None:
        metadata = self._marks()
        if self._single is not None:
            metadata[_SINGLE_MARK] = self._single.model_dump_json()
        arrays = self._arrays()
        tied = {name: arrays[first] for name, first in self._tied().items() if first in arrays}
        write_output(out, save(_in_c_order(arrays | tied), metadata=metadata), mode=OWNER_ONLY)

    def _tied(self) -> dict[str, str]:
        """Return the further names of tied weights, all of which `load_state_dict` asks for."""
        if self.card.factory is None:
            return {}
        learner: Any = self._torch_model()[0]
        return dict(getattr(learner, "whole", learner).tied_names())

    @property
    def has_adapter(self) -> bool:
        """Whether it is a pretrained model with a LoRA adapter."""
        return self.card.base is not None and self.card.base.lora is not None

    def _adapted(self) -> Adapted:
        if not self.has_adapter:
            raise UserError(
                "the model is no LoRA adapter, which alone is exported as a folder",
                f"name a file that ends in {', '.join(FORMATS)}",
            )
        return cast("Adapted", self._module())

    def _module(self) -> Any:
        """Return a torch module with the weights. Raises UserError."""
        from peer.export.modules import final_module

        learner, model = self._torch_model()
        classifies = self.card.task == "classification"
        # An adapter is never traced, and its base is too large for a copy.
        return final_module(learner, model, classifies=classifies, on_cpu=not self.has_adapter)

    def _torch_model(self) -> tuple[TorchLearner | Finishing, Vector]:
        """Return the learner of the whole network, and its vector [e]. Raises UserError."""
        from peer.learning.training.torch_learner import TorchLearner

        learner, model = self._learner, self.checkpoint.exported
        if isinstance(learner, PartlyPersonal):
            model = learner.joined(model)
            learner = learner.whole
        whole = learner.whole if isinstance(learner, Finishing) else learner
        if not isinstance(whole, TorchLearner):
            raise UserError(f"{self.card.model} is not a torch model", "export it as safetensors")
        return (learner if isinstance(learner, Finishing) else whole), model

    def _check_no_adapter(self) -> None:
        if self.has_adapter:
            raise UserError(
                "an adapter is not exported as a program",
                "export it to a folder, in the format peft",
            )

    def _traceable(self) -> programs.Traceable:
        """Return what an exporter traces. Raises UserError."""
        self._check_no_adapter()
        calling = self.card.calling
        if calling is not None and not calling.is_batch_first:
            raise UserError(
                "a model is exported as a program only if axis 0 of its inputs counts the samples",
                "export it as safetensors, or give network() to torch.export",
            )
        if len(self.card.fields) > 1 and calling is None:
            raise UserError(
                "a model with several inputs is not exported as a program",
                "export it as safetensors, and use load_state_dict",
            )
        model = programs.traceable(self._module(), self.card)
        if model.named is None:
            return model
        from peer.export.own_inputs import ByKeyword

        return model._replace(module=ByKeyword(model.module, [*model.named]).eval())


def _warn(notes: Sequence[str]) -> None:
    """Warn the caller of a public method of `LearnedModel`."""
    for note in notes:
        warnings.warn(note, PanmeshWarning, stacklevel=3)


def export_marks(card: ModelCard, plan: str, t: int) -> dict[str, str]:
    """Return the metadata of a safetensors export, made in round t of the plan of a digest."""
    return {"card": card_text(card), "plan": plan, "round": str(t)}


def load_model(
    state: Path | str,
    *,
    task: str | Task | type[Task] | None = None,
    model: str | Callable[..., Any] | None = None,
    threshold: float | None = None,
    device: str = "cpu",
) -> LearnedModel:
    """Return the model that a state directory has in use, or that of a safetensors export.

    A device that goes on learning replaces this model at each renewal. An export's custom task is
    imported only if `task` names it. `model` says where a pretrained base is: hf:FOLDER, or hf:NAME
    to allow its download. For a network of your own, it is the class or function that made it,
    which an export cannot be loaded without. Of two classes, the second one is the answer from the
    probability `threshold` on, which replaces the one that an export has stored.

    A `task` of your own may be given as its object or class. The network computes on `device`,
    which is cpu, cuda or auto.

    Raises UserError when there is no model, when the threshold does not fit it, and when its module
    computes other outputs than the code that it was trained with. Raises StateError when the model
    is damaged.

    Examples:
        >>> import pandas as pd
        >>> from panmesh import load_model
        >>> estimator = load_model("state").estimator()
        >>> estimator.predict_proba(pd.read_csv("new.csv")).shape
        (5, 2)
    """
    with in_python_terms():
        return read_model(state, task=task, model=model, threshold=threshold, device=device)


@plain_torch()
def read_model(
    state: Path | str,
    *,
    task: str | Task | type[Task] | None = None,
    model: str | Callable[..., Any] | None = None,
    threshold: float | None = None,
    device: str = "cpu",
) -> LearnedModel:
    """Do what `load_model` does for a command, whose errors name its flags."""
    state = user_path(state)
    if state.is_file():
        return _load_export(state, task, model, device).with_threshold(threshold)
    folder = directory_in_use(state, says_so=True)
    learned = model_in(folder, task=task, model=model, device=device)
    if not learned.is_made_alone:
        warn_if_unfinished(folder, learned.checkpoint.t)
    return learned.with_threshold(threshold)


def model_in(
    state: Path,
    *,
    task: object = None,
    model: str | Callable[..., Any] | None = None,
    device: str = "cpu",
) -> LearnedModel:
    """Return the model in this very folder of a state, in use or not; see `load_model`."""
    from peer.learning.build import rebuild

    checkpoint = usable_checkpoint(state)
    if checkpoint is None:
        if replicas := replica_states(state):
            raise UserError(
                f"{state} holds {len(replicas)} replicas", f"give one as the state: {replicas[0]}"
            )
        raise UserError(
            f"no peer has finished a round in {state}",
            "if its peer is running, it has a model within about a minute; else give its state "
            "directory, or an exported .safetensors file",
        )
    if LAYOUT in checkpoint.local:
        raise UserError(
            f"{state} has the arrays of a Flower app, and only the app's code can use them",
            "peer export writes them to a .npz or .safetensors file, as does export_model",
        )
    try:
        card = read_card((state / MODEL_CARD).read_bytes(), state / MODEL_CARD)
    except OSError as error:
        raise UserError(
            f"cannot read {state / MODEL_CARD}: {error.strerror}",
            "it says what the model is: restore it, or start the peer again with its data; "
            "a learner of your own has none, and its tensors are in models/",
        ) from None
    except ValidationError as error:
        raise UserError(
            f"{state / MODEL_CARD} does not say what the model is: {first_line(error)}"
        ) from None
    card = _with_task(_with_model(with_code(card), model), task)
    learner = rebuild(card, checkpoint.local, device)
    # Other tensors have a message of their own, so this is compared only once they fit.
    of_code = probe_of_unused(learner, card, checkpoint, state)
    learner, checkpoint = with_weights_of(checkpoint, learner, state)
    if (probes := checkpoint.probes) is not None:
        check_same_code(probes.of_code, of_code, state)
        check_model(learner, card, checkpoint.exported, probes.of_model, state)
    return LearnedModel(learner, card, checkpoint, device)


def with_weights_of(
    checkpoint: Checkpoint, learner: Learner, state: Path
) -> tuple[Learner, Checkpoint]:
    """Return a learner fresh from `rebuild` with what a `state`'s checkpoint keeps beside its
    vector, and the `completed` checkpoint. Raises UserError or StateError if they do not fit."""
    follow_layout(learner, checkpoint)
    checkpoint = completed(checkpoint, learner)
    if personal := {entry.name for entry in learner.manifest.entries} & checkpoint.local.keys():
        learner = PartlyPersonal(learner, personal)
    try:
        restore(learner, checkpoint.local)
        fits = learner.manifest.size == checkpoint.model.size
    except ValueError:
        fits = False
    if not fits:
        raise UserError(
            f"the model of {state} has changed: its factory makes another layout now",
            "install the code of before; or lift any pin, and start the peer with the new code",
        )
    checkpoint.check_frozen(learner.manifest, state)
    return learner, checkpoint


def _in_c_order(arrays: LocalState) -> LocalState:
    """`save` writes an array's memory as it lies, and so would scramble a transposed one."""
    return {name: np.asarray(array, order="C") for name, array in arrays.items()}


def _with_model(card: ModelCard, model: str | Callable[..., Any] | None) -> ModelCard:
    """Return the card with the factory `model`, or with its base where `model` says that it is.
    Raises UserError."""
    if model is not None and not isinstance(model, str):
        if card.factory is None:
            raise UserError("this model has no network of your own", "leave out the argument model")
        code = card.sources.changed(model=model)
        return replace(card, factory=code.texts.model, code=code)
    if card.factory is not None and _names_factory(model):
        # The same class in another place is called as it was.
        path = str(model).removesuffix(BARE) + BARE * card.factory.endswith(BARE)
        return replace(card, factory=path)
    if card.base is None or model is None:
        return card
    return replace(card, base=Base.of_card(card.base, model).card)


def _with_task(card: ModelCard, task: object) -> ModelCard:
    """Return the card with the caller's own `task`. An import path replaces only a task that had
    none outside its program. Raises UserError."""
    if is_object(task):
        if card.task in TASK_METRICS:
            raise UserError(f"this model has the task {card.task}", "leave out the argument task")
    elif task is None or task in TASK_METRICS or not card.task.startswith((HELD, "__main__:")):
        return card
    code = card.sources.changed(task=task)
    return replace(card, task=str(code.texts.task), code=code)


def _names_factory(model: object) -> bool:
    return model is not None and not (isinstance(model, str) and model.startswith(HUB))


def _load_export(
    path: Path, task: object, model: str | Callable[..., Any] | None, device: str
) -> LearnedModel:
    try:
        with safe_open(path, framework="numpy") as file:
            metadata = file.metadata() or {}
            arrays = {name: file.get_tensor(name) for name in file.keys()}  # noqa: SIM118
        if _SINGLE_MARK in metadata:
            arrays[SINGLE] = np.frombuffer(metadata[_SINGLE_MARK].encode(), np.uint8)
        card = _with_task(read_card(metadata["card"], path), task)
        # An export may come from anybody, so it must not choose what is imported.
        lacks_factory = card.factory is not None and not _names_factory(model)
        if card.task.startswith(HELD) and not is_object(task):
            check_importable(card.task, "task")
        if lacks_factory or card.sources.task not in (*TASK_METRICS, task):
            raise UserError(
                f"{path} names code of its own, which a file may not run",
                "use the state directory, or give its class to load_model as the argument model"
                if lacks_factory
                else "if you trust it: "
                + either("peer predict ", python="")
                + flag("task", card.task, written=repr(card.task)),
            )
        build = model_of_tensors if card.factory is None else _own_model_of_tensors
        learned = build(
            _with_model(card, model),
            arrays,
            metadata["plan"],
            int(metadata["round"]),
            device=device,
        )
        learned._check_code(metadata, path)
        return learned
    except (OSError, SafetensorError, KeyError, TypeError, ValueError):
        hint = "give one, or a state directory"
        if opener := _OPENERS.get(path.suffix):
            hint += f"; a {path.suffix} file is a program, which {opener} opens"
        raise UserError(f"{path} is not a safetensors file of peer export", hint) from None


def _own_model_of_tensors(
    card: ModelCard, tensors: LocalState, plan: str, t: int, *, device: str
) -> LearnedModel:
    """Return the `model_of_tensors` of a factory that the caller has chosen. Raises UserError
    unless it has all of these tensors: its frozen weights come from the factory."""
    with suppress(ValueError):
        learned = model_of_tensors(card, tensors, plan, t, device=device)
        frozen = frozen_tensors(learned._learner)
        if learned._arrays().keys() == tensors.keys() - {SINGLE, *learned._tied()} and all(
            np.array_equal(weights, tensors[name]) for name, weights in frozen.items()
        ):
            return learned
    raise UserError(
        "the argument model makes another network than the one in this file",
        "give the one that was trained, with the same frozen weights",
    )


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
    follow_layout(learner, None, asked=with_frozen)
    model = take_tensors(learner, tensors)
    checkpoint = Checkpoint(plan, 0, t, model, model, {}, {}, local=local_state(learner))
    return LearnedModel(learner, card, checkpoint, device)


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
    matcher = dict(MARK) if facts["is_made_alone"] else {}
    model.checkpoint = replace(model.checkpoint, index=facts["index"], matcher=matcher)
    return model


def export_model(
    state: Path | str, out: Path | str, form: str | None = None, *, device: str = "cpu"
) -> str:
    """Write the model of a state directory to `out`; return the format, by the ending if not given.

    The network is built on `device`. A Flower app's arrays go to safetensors or npz.
    Raises UserError.

    Examples:
        >>> from panmesh import export_model
        >>> export_model("state", "model.safetensors")
        'safetensors'
    """
    if (arrays := app_arrays(user_path(state))) is not None:
        return write_arrays(arrays, user_path(out), form)
    return write_export(state, user_path(out), form, device=device)[1]


def write_export(
    state: Path | str, out: Path, form: str | None, model: str | None = None, device: str = "cpu"
) -> tuple[LearnedModel, str]:
    """Do what `export_model` does, with `model` as in `load_model`; return the model and the
    format. Raises UserError."""
    if out.suffix:  # a mistake here is told before a large model is loaded
        format_of(out, form)
    learned = load_model(state, model=model, device=device)
    chosen = format_of(out, form, adapter=learned.has_adapter)
    learned.export(out, chosen)
    return learned, chosen


def format_of(out: Path, form: str | None = None, *, adapter: bool = False) -> str:
    """Return `form`, or else the format that the ending of `out` names; an `adapter` is a folder
    without one. Raises UserError."""
    chosen = form or FORMATS.get(out.suffix) or ("peft" if adapter and not out.suffix else None)
    if chosen is None:
        raise UserError(
            f"the ending of {out} names no format", f"use {', '.join(FORMATS)}, or name the format"
        )
    return chosen


def predict_file(
    state: Path | str,
    file: Path | str,
    *,
    label: str | None = None,
    omit: Sequence[str] = (),
    separator: str | None = None,
    dialect: Dialect | None = None,
    task: str | None = None,
    device: str = "cpu",
) -> list[str]:
    """Return the predicted class of each sample in a file; what files there are: see
    `peer.export.prediction.read_inputs`.

    Of a table, `label` and `omit` are columns to leave out, beside those that the training left
    out; `separator` and `dialect` are found out if not given. Raises UserError.
    """
    model = load_model(state, task=task, device=device)
    dialect = dialect or Dialect()
    given = Given(label, omit, replace(dialect, separator=separator or dialect.separator))
    return model.labels(model.classes_of(read_inputs(user_path(file), model.card, given)))
