"""`peer serve`: predictions over HTTP."""

from __future__ import annotations

import signal
import sys
from pathlib import Path
from typing import Annotated

import typer

from peer.cli.commands.model import Pretrained
from peer.cli.setting_options import settings_of


def serve(
    context: typer.Context,
    *,
    state: Annotated[
        Path | None, typer.Option(help="A peer's safetensors export, or its state directory.")
    ] = None,
    listen: Annotated[
        str, typer.Option(metavar="HOST:PORT", help="Where to answer. There is no password.")
    ] = "127.0.0.1:8000",
    model: Pretrained = None,
) -> None:
    """Answer requests for predictions over HTTP: POST rows as JSON to /predict.

    The model is read once, at the start. Serve an export to keep the same model after a restart.
    Only a model that the site has made alone is replaced, by the federation's first one.
    """
    from peer.export.model import LearnedModel, load_model
    from peer.export.serving import ModelServer
    from peer.storage.generations import has_federated_model

    path = settings_of(context, state=state).state

    def successor() -> LearnedModel | None:
        return load_model(path, model=model) if has_federated_model(path) else None

    with ModelServer(load_model(path, model=model), listen, successor) as server:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
        if not server.is_local:
            print(
                "warning: whoever reaches this address can use the model, and nothing is encrypted",
                file=sys.stderr,
            )
        print(f"serving {path}: POST rows as JSON to {server.url}/predict", flush=True)
        server.serve_forever()
