"""The commands that use what a peer has learned: `peer export`, `predict` and `serve`."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from peer.base.files.atomic import OWNER_ONLY
from peer.base.files.user_files import user_path, write_output
from peer.cli import table_options as table
from peer.cli.setting_options import State, settings_of
from peer.errors import UserError
from peer.system.signals import on_request_to_end
from peer.text.terminal import print, print_data

if TYPE_CHECKING:
    from peer.export.learned import LearnedModel

_NOT_WRITTEN = (".xlsx", ".xls", ".ods", ".parquet", ".feather", ".jsonl", ".sav", ".dta")

Pretrained = Annotated[
    str | None,
    typer.Option(help="Where the model is: MODULE:CLASS, hf:FOLDER, or hf:NAME to download it."),
]
OnDevice = Annotated[str, typer.Option(help="Where the network computes: cpu, cuda, mps or auto.")]
OwnTask = Annotated[
    str | None, typer.Option(help="The model's custom task, MODULE:NAME, to allow its import.")
]
Threshold = Annotated[
    float | None,
    typer.Option(
        metavar="P", help="Of two classes, the probability from which the second is the answer."
    ),
]


def export(
    context: typer.Context,
    out: Annotated[Path, typer.Option(help="File to write, or a folder for a LoRA adapter.")],
    state: State = None,
    form: Annotated[
        str | None,
        typer.Option("--format", help="safetensors, torch, onnx or peft; else by --out's suffix."),
    ] = None,
    model: Pretrained = None,
    *,
    common: Annotated[
        bool, typer.Option("--common", help="Write the group's model, without this site's parts.")
    ] = False,
    network: Annotated[
        bool, typer.Option("--network", help="Write one network, for your class's load_state_dict.")
    ] = False,
    with_state: Annotated[
        bool,
        typer.Option(
            "--with-state",
            help="Also write a Flower app's context.state, or what a step has left on the module "
            "and no prediction reads. These may be samples.",
        ),
    ] = False,
    threshold: Threshold = None,
    task: OwnTask = None,
    device: OnDevice = "cpu",
) -> None:
    """Write a peer's model to a file, and say what the file can reveal.

    A peer that keeps learning makes its model anew from time to time, which is called a renewal.
    This writes the model of the last renewal. Later renewals do not change the file.
    The arrays of a Flower app go to a .npz or .safetensors file.
    """
    from peer.export.formats.app_arrays import app_arrays, write_arrays
    from peer.export.formats.endings import format_of
    from peer.export.handing_on import common_model, risk_of
    from peer.export.model import read_model

    path = settings_of(context, state=state).state
    can_be_of_app = not common and threshold is None
    if can_be_of_app and (arrays := app_arrays(path, with_state=with_state)) is not None:
        print(f"wrote {out} ({write_arrays(arrays, user_path(out), form)})")
        count = len(arrays.of_model) + len(arrays.of_state)
        print(f"it has the app's {count} arrays, which can reveal what they were trained on")
        for caveat in arrays.caveats(out):
            print(caveat)
        return
    if out.suffix == ".npz" and form is None:
        raise UserError(
            f"npz is for the model of a Flower app, and {path} holds none",
            "give that peer's --state; other models go to .safetensors, .pt2 or .onnx",
        )
    if out.suffix:  # a mistake here is told before a large model is loaded
        format_of(out, form)
    if network and (threshold is not None or format_of(out, form) != "safetensors"):
        raise UserError(
            "--network writes only the weights of one network",
            "name a .safetensors file, and give no --threshold",
        )
    learned = read_model(path, task=task, model=model, device=device)
    if common:
        learned, risk = common_model(learned, path, only_network=network)
    else:
        learned = learned if with_state else learned.without_idle()
        risk = risk_of(learned, path, only_network=network)
    if network:
        from peer.export.network_file import write_network

        caveats = write_network(learned, user_path(out))
        usage = "it is one network: give safetensors.torch.load_file(FILE) to its load_state_dict"
        print(f"wrote {out} (safetensors)", usage, *caveats, risk, sep="\n")
        return
    learned = learned.with_threshold(threshold)
    learned.export(out, kind := format_of(out, form, adapter=learned.has_adapter), with_state=True)
    print(f"wrote {out} ({kind})")
    _describe_export(learned, kind)
    print(risk)


def _describe_export(learned: LearnedModel, kind: str) -> None:
    """Say how a model's file of a `kind` is used, and what its network is."""
    from peer.export.answers.origin import without_federation
    from peer.export.answers.threshold import threshold_text

    if kind != "safetensors":
        print(f"it {learned.inputs_text()}")
        if learned.columns:
            print("panmesh.load_model(STATE).cells(TABLE) makes these inputs of a table")
    if learned.card.threshold is not None:
        print(threshold_text(learned.card))
        if kind in ("torch", "onnx"):
            print(
                "the file has this threshold in its metadata: apply it to the softmax of its logits"
            )
    if learned.network_cost is not None:
        print(f"{learned.network_cost}; --network writes that network alone")
    if origin := without_federation(learned.candidate):
        print(origin)


def predict(
    context: typer.Context,
    file: Annotated[
        list[Path] | None,
        typer.Argument(help="Tables, npz (key x), images, texts, or folders of images or texts."),
    ] = None,
    *,
    text: Annotated[list[str] | None, typer.Option(help="A text to predict; repeatable.")] = None,
    state: Annotated[
        Path | None, typer.Option(help="A peer's state directory, or its safetensors export.")
    ] = None,
    out: Annotated[Path | None, typer.Option(help="File to write; printed if not given.")] = None,
    as_csv: Annotated[
        bool,
        typer.Option("--csv", "--probabilities", help="Write CSV with a header and probabilities."),
    ] = False,
    keep: Annotated[
        list[str] | None,
        typer.Option(
            metavar="COLUMN", help="Column to copy into the CSV, such as an id; repeatable."
        ),
    ] = None,
    interval: Annotated[
        bool, typer.Option("--interval", help="Write CSV with a 90 % interval for each number.")
    ] = False,
    threshold: Threshold = None,
    model: Pretrained = None,
    task: OwnTask = None,
    device: OnDevice = "cpu",
    label: Annotated[str | None, typer.Option(help="Column of a table that is the label.")] = None,
    omit: Annotated[
        list[str] | None, typer.Option(help="Column of a table to ignore; repeatable.")
    ] = None,
    dialect: table.DialectFlags,
) -> None:
    """Apply the model of a state directory to the samples in FILE: a prediction a line.

    With several files, or a folder, each line begins with its file. A module that was trained with
    --train and --evaluate takes .npy, .npz or .json files, and gives a line of JSON for each.
    """
    from peer.cli.predictions import predictions
    from peer.data.dataset.dialect import Dialect
    from peer.export.inputs.table_tools import Given
    from peer.export.model import read_model

    paths = [*map(user_path, file or ())]
    if not (paths or text):
        raise UserError("there is nothing to predict", "name a file or a folder, or give --text")
    if any("#" in path.name and not path.exists() for path in paths):
        raise UserError(
            "peer predict takes no options after a file's name", "give them as flags, as --convert"
        )
    if out is not None and out.is_file() and any(p.exists() and out.samefile(p) for p in paths):
        raise UserError(f"--out {out} is the file to predict", "name another file")
    if out is not None and out.suffix.lower() in _NOT_WRITTEN:
        raise UserError(f"predictions are not written as {out.suffix}", "name a .csv file")
    state = settings_of(context, state=state).state
    with table.in_terms_of_flags():
        written, count = predictions(
            read_model(state, task=task, model=model, threshold=threshold, device=device),
            paths, text or (),
            Given(label, omit or (), Dialect(**dialect), keep or ()),
            scores=as_csv or interval or bool(keep), interval=interval,
            as_csv=out is not None and out.suffix.lower() == ".csv",
        )  # fmt: skip
    if out is None:
        # Programs get the names of classes exactly, a terminal what cannot command it.
        print_data(written)
    else:
        write_output(out, written, mode=OWNER_ONLY)
        print(f"wrote {count} predictions to {out}")


def serve(
    context: typer.Context,
    *,
    state: Annotated[
        Path | None, typer.Option(help="A peer's safetensors export, or its state directory.")
    ] = None,
    listen: Annotated[
        str, typer.Option(metavar="HOST:PORT", help="Where to answer. There is no password.")
    ] = "127.0.0.1:8000",
    allow_host: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME", help="Host name by which a reverse proxy is called; repeatable."
        ),
    ] = None,
    follow: Annotated[
        bool, typer.Option("--follow", help="Serve each renewed or pinned model without a restart.")
    ] = False,
    threshold: Threshold = None,
    model: Pretrained = None,
    task: OwnTask = None,
    device: OnDevice = "cpu",
) -> None:
    """Answer requests for predictions over HTTP: POST rows as JSON to /predict.

    Without --follow the model is read once, and only one that the site has made alone is replaced,
    by the federation's first. Serve an export to keep the same model after a restart.
    """
    from peer.data.pretrained.base import Base
    from peer.export.answers.threshold import threshold_text
    from peer.export.model import read_model
    from peer.export.serving.following import Follower
    from peer.export.serving.routes import ModelServer

    path = settings_of(context, state=state).state

    def loaded() -> LearnedModel:
        learned = read_model(path, task=task, model=model, threshold=threshold, device=device)
        if learned.card.base is not None:  # the operator can mend a lost base, and a caller cannot
            Base.of_card(learned.card.base)
        return learned

    follower = Follower(path, loaded, follows=follow)
    with ModelServer(follower.model, listen, follower.current, allow_host or ()) as server:
        on_request_to_end(server.shutdown)
        if not server.is_local:
            print(
                "warning: whoever reaches this address can use the model, and nothing is encrypted",
                file=sys.stderr,
            )
        asked = "the inputs of forward" if server.model.card.is_opaque else "rows"
        print(f"serving {path}: POST {asked} as JSON to {server.url}/predict", flush=True)
        if server.model.card.threshold is not None:
            print(threshold_text(server.model.card), flush=True)
        server.serve_forever()
