"""A model as a program that runs without panmesh: a file of torch.export, or of ONNX.

Such a file is handed on, so it must name no path of the machine that has written it.
"""

from __future__ import annotations

import io
import json
import logging
import warnings
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from peer.base.files.atomic import OWNER_ONLY
from peer.base.files.user_files import unwritable, write_output
from peer.data.dataset.card import ModelCard, card_text
from peer.errors import UserError, install
from peer.export.inputs.kind import kind_of
from peer.learning.training.tasks import Regression, task_of

_OUTPUTS = {"classification": "logits", "regression": "prediction"}


class Traceable(NamedTuple):
    """A torch module with its weights, the arguments of an example batch, and their free axes."""

    module: Any
    example: tuple[Any, ...]
    dynamic: Any
    named: dict[str, Any] | None = None


def cell_type(card: ModelCard) -> np.dtype[Any]:
    """Return the type of a table's cells: float64 where float32 would lose what varies in them."""
    is_double = card.cells is not None and card.cells.double
    return np.dtype(np.float64 if is_double else np.float32)


def traceable(module: Any, card: ModelCard) -> Traceable:
    """Return a model's `module` with the encoding of its inputs and the unit of its label."""
    import torch

    from peer.export.modules import Unscaled
    from peer.export.own_inputs import OwnInputs, examples

    kind = kind_of(card)
    module = kind.with_encoding(module)
    is_double = cell_type(card) == np.float64
    if card.label_scale and isinstance(task_of(card.sources.task), Regression):
        module = Unscaled(module, card.label_scale, double=is_double).eval()
    if card.fields and card.calling is not None:
        module = OwnInputs(module, card.fields).eval()
        inputs, free = examples(card.calling) if card.calling.is_batch_first else ({}, None)
        has_keywords = len(inputs) > 1 and all(map(str.isidentifier, inputs))
        if card.calling.passing == "in order" or not has_keywords:
            return Traceable(module, tuple(inputs.values()), free)
        return Traceable(module, (), free, inputs)
    example = torch.from_numpy(kind.example())
    # torch 2.6 cannot trace the encoding of a table for batches without a bound.
    return Traceable(module, (example,), ({0: torch.export.Dim("batch", max=2**31 - 1)},))


def write_torch(model: Traceable, card: ModelCard, out: Path) -> None:
    """Write a file for `torch.export.load`. Raises UserError."""
    import torch

    file = io.BytesIO()  # of files that it cannot write, torch says so in many ways, too
    with warnings.catch_warnings():
        # torch's own doubts about the views that its exporter, or an LSTM, made of the weights.
        warnings.simplefilter("ignore", UserWarning)
        try:
            program = torch.export.export(
                model.module, model.example, model.named, dynamic_shapes=model.dynamic
            )
        except Exception as error:  # what torch cannot trace, it says in many ways
            raise UserError(
                f"torch.export does not take this model: {first_line(error)}"
            ) from error
        for part in program.graph_module.modules():
            for node in part.graph.nodes if isinstance(part, torch.fx.GraphModule) else ():
                node.meta.pop("stack_trace", None)
        if card.fields:
            _allow_other_types(program)
        extra = {f"{name}.json": text for name, text in _descriptions(card).items()}
        torch.export.save(program, file, extra_files=extra)
    write_output(out, file.getvalue(), mode=OWNER_ONLY)


def _allow_other_types(program: Any) -> None:
    """Let a program convert its inputs, such as token ids that come as floats."""
    for node in [*program.graph.nodes]:
        if "_assert_tensor_metadata" in str(node.target) and node.args[0].op == "placeholder":
            program.graph.erase_node(node)
    program.graph_module.recompile()


def write_onnx(model: Traceable, card: ModelCard, out: Path) -> None:
    """Write a file for an ONNX runtime. Raises UserError."""
    import torch

    try:
        import_module("onnxscript")  # torch's exporter needs it
    except ImportError:
        raise UserError("ONNX export needs extra packages", install("onnx")) from None
    try:
        # The exporter names each library that it could support, and warns of its own code.
        logging.getLogger("torch.onnx._internal.exporter._registration").setLevel(logging.ERROR)
        with warnings.catch_warnings(action="ignore", category=FutureWarning):
            program = torch.onnx.export(
                model.module,
                model.example,
                kwargs=model.named,
                input_names=[*model.named] if model.named else None,
                dynamo=True,
                dynamic_shapes=model.dynamic,
                verbose=False,
                output_names=[_OUTPUTS.get(card.task, "outputs")],
            )
        assert program is not None
        # Each node's metadata hold the stack that has traced it.
        import_module("onnx_ir.passes.common").ClearMetadataAndDocStringPass()(program.model)
        program.model.metadata_props.update(_descriptions(card))
        program.model.doc_string = f"This model {kind_of(_without_paths(card)).program_text()}"
        write_output(out, b"", mode=OWNER_ONLY)  # the exporter keeps a file's mode
        program.save(out)
    except OSError as error:
        if out.is_file():
            out.unlink()
        raise unwritable(out, error) from None
    except Exception as error:
        raise UserError(f"ONNX does not take this model: {first_line(error)}") from error


def _descriptions(card: ModelCard) -> dict[str, str]:
    """Return what a program says of itself, as JSON."""
    columns = () if card.cells is None else card.cells.columns
    cells = [own.model_dump(include={"name", "kind", "categories"}) for own in columns]
    found = {
        "card": card_text(_without_paths(card)),
        "columns": json.dumps(card.columns),
        "cells": json.dumps(cells),
    }
    if card.threshold is not None:
        found["threshold"] = json.dumps(card.threshold)
    return found


def _without_paths(card: ModelCard) -> ModelCard:
    """Return a card that has only the name of its pretrained base's folder."""
    if card.base is None or card.base.folder is None:
        return card
    return replace(card, base=replace(card.base, folder=Path(card.base.folder).name))


def first_line(error: Exception) -> str:
    """Return the beginning of what another library's error says."""
    return str(error).strip().partition("\n")[0][:200]
