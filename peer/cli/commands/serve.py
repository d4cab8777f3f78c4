"""`peer serve`: predictions over HTTP."""

from __future__ import annotations

import signal
import sys
from pathlib import Path
from typing import Annotated

import typer

from peer.cli.commands.model import OnDevice, OwnTask, Pretrained, Threshold
from peer.cli.setting_options import settings_of
from peer.text.terminal import print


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
    from peer.export.model import LearnedModel, read_model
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
        signal.signal(signal.SIGTERM, lambda *_: server.shutdown())
        if not server.is_local:
            print(
                "warning: whoever reaches this address can use the model, and nothing is encrypted",
                file=sys.stderr,
            )
        print(f"serving {path}: POST rows as JSON to {server.url}/predict", flush=True)
        if server.model.card.threshold is not None:
            print(threshold_text(server.model.card), flush=True)
        server.serve_forever()
