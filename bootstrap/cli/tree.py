"""Commands that need no network: draw the tree of a CFL run, apply the separation theorem."""

from __future__ import annotations

import io
from pathlib import Path
from typing import Annotated

import typer

from peer.base.files.user_files import write_output
from peer.errors import UserError
from peer.text.terminal import print


def tree(
    run: Annotated[Path, typer.Argument(help="Directory of a run of the method cfl.")],
    *,
    out: Annotated[
        Path | None, typer.Option(help="Picture to write (.png, .svg, .pdf).", metavar="FILE")
    ] = None,
) -> None:
    """Draw how a run of the method cfl split its peers into clusters, and when."""
    from bootstrap.methods.cfl.tree_picture import tree_figure
    from bootstrap.methods.cfl.tree_store import INDEX, TREE, read_index
    from peer.plan import Plan
    from peer.storage.run_directory import PLAN

    if not (run / TREE / INDEX).is_file():
        raise UserError(f"{run} holds no parameter tree", "runs by the method cfl leave one")
    index = read_index(run / TREE / INDEX)
    plan = Plan.load(run / PLAN)
    known = None
    if plan.partition.kind != "none":
        known = [plan.cluster_of(i) for i in range(plan.places)]
    target = out or run / "tree.png"
    figure = tree_figure(index, known)
    picture = io.BytesIO()
    try:
        figure.savefig(picture, bbox_inches="tight", format=target.suffix[1:] or "png")
    except ValueError as error:
        raise UserError(f"cannot write {target}: {error}") from None
    write_output(target, picture.getvalue())
    members: dict[int, list[int]] = {}
    for peer, place in sorted(index.places.items()):
        members.setdefault(place, []).append(peer)
    for v, node in enumerate(index.nodes):
        told = ", ".join(map(str, members.get(v, []))) or "none left"
        if node.children is None:
            print(f"cluster {v}, since round {node.t}: peers {told}")
        elif v in members:
            print(f"node {v}, split since: peers {told}, to be routed when they return")
    print(f"picture: {target}")


def theory(
    *,
    clusters: Annotated[
        int, typer.Option("--clusters", "-K", help="Number of clusters, K.", min=2)
    ],
    gamma: Annotated[
        float,
        typer.Option(
            help="Error of a peer's gradient over the true one's length, in [0, 1).", metavar="G"
        ),
    ],
) -> None:
    """Say whether the method cfl is sure to separate K clusters, given the noise in updates."""
    from bootstrap.methods.cfl.separation_theorem import answer

    if not 0 <= gamma < 1:
        raise UserError(
            f"gamma = {gamma:g} is not in [0, 1)",
            "it is ||true - empirical gradient|| / ||true gradient||; the theorem ends at 1",
        )
    print(answer(clusters, gamma))
