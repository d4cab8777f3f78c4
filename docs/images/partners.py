"""Draw the README's picture of who learns with whom, from a run of the demo.

simulate run demo --backend laboratory --out runs/partners
python docs/images/partners.py runs/partners [FILE]
"""

from __future__ import annotations

import sys
from collections import Counter
from pathlib import Path

import matplotlib.pyplot as plt
import numpy as np

from peer.storage.run_directory import read_plan
from peer.storage.runs.rows import read_topology

ALIKE, UNLIKE = "#2166ac", "#b2182b"
CENTRES = (-2.1, 2.1)
TITLES = ("peers with upright digits", "peers with digits upside down")


def main(run: Path, out: Path) -> None:
    """Draw a run of two clusters of rotated digits. Peer i is in cluster i mod 2."""
    plan = read_plan(run)
    pulls = Counter(
        (min(row.index, j), max(row.index, j)) for row in read_topology(run) for j in row.neighbours
    )
    angles = 2 * np.pi * (np.arange(plan.n) // 2 + 0.5) / (plan.n // 2)
    x = np.take(CENTRES, np.arange(plan.n) % 2) + 1.5 * np.cos(angles)
    y = np.sin(angles)

    plt.switch_backend("agg")
    figure, axes = plt.subplots(figsize=(7, 2.5))
    for (i, j), times in pulls.items():
        colour = ALIKE if i % 2 == j % 2 else UNLIKE
        axes.plot(x[[i, j]], y[[i, j]], color=colour, lw=0.5 + 2.5 * times / plan.rounds)
    axes.scatter(x, y, s=1100, color="white", edgecolors="black", zorder=3)
    for i in range(plan.n):
        turn = 180 * (i % 2)
        axes.text(x[i], y[i], "4", rotation=turn, size=18, ha="center", va="center", zorder=4)
    for centre, title in zip(CENTRES, TITLES, strict=True):
        axes.text(centre, 1.3, title, ha="center")
    across = sum(times for (i, j), times in pulls.items() if i % 2 != j % 2)
    caption = (
        f"Of {pulls.total()} models that were averaged in, {across} came from the other group."
    )
    axes.text(0, -1.45, caption, ha="center", color=UNLIKE)
    axes.set(xlim=(-3.7, 3.7), ylim=(-1.5, 1.5))
    axes.axis("off")
    figure.savefig(out, dpi=110, bbox_inches="tight")
    plt.close(figure)


if __name__ == "__main__":
    default = Path(__file__).with_suffix(".png")
    main(Path(sys.argv[1]), Path(sys.argv[2]) if len(sys.argv) > 2 else default)
