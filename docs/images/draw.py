"""Draw the pictures of methods.md with the functions that peers and coordinators run.

python docs/images/draw.py [FOLDER]
"""

from __future__ import annotations

import sys
from pathlib import Path

import matplotlib.pyplot as plt
import numpy as np
from matplotlib.figure import Figure

from bootstrap.methods.cfl.bipartition import bipartition, cosines, gram
from peer.matching.panm.naem import fit_two_gaussians
from simulations.reports.purity_theory import all_true, nsmc, pens

OWN, OTHER = "#2166ac", "#b2182b"


def nsmc_figure() -> Figure:
    """P(all k neighbours are true) by round, NSMC beside PENS: n = 100, l = 10, k = 5."""
    figure, axes = plt.subplots(figsize=(6, 3))
    rounds = range(1, 9)
    for a, colour in ((25, OTHER), (50, OWN)):
        memory = [all_true(p) for p in nsmc(100, a, 10, 5, len(rounds))]
        axes.plot(rounds, memory, "o-", color=colour, label=f"NSMC, a = {a}")
        axes.axhline(all_true(pens(100, a, 10, 5)), ls="--", color=colour, label=f"PENS, a = {a}")
    axes.set(xlabel="round t", ylabel="P(all k neighbours are true)", ylim=(0, 1.05))
    axes.legend(frameon=False, loc="center right")
    return figure


def naem_figure() -> Figure:
    """The two Gaussians that NAEM fits to 24 similarities, and whom it takes."""
    rng = np.random.default_rng(7)
    y = np.concatenate([rng.normal(0.42, 0.05, 10), rng.normal(0.08, 0.06, 14)])
    bag = np.zeros(24, dtype=bool)
    bag[[0, 1, 2, 3, 4, 15]] = True  # five of the own cluster and a stranger
    found = fit_two_gaussians(y, bag)
    figure, axes = plt.subplots(figsize=(6, 3))
    x = np.linspace(y.min() - 0.1, y.max() + 0.1, 300)
    for r, colour in ((0, OWN), (1, OTHER)):
        mu, sigma, beta = found.means[r], found.sigmas[r], found.weights[r]
        density = beta * np.exp(-0.5 * ((x - mu) / sigma) ** 2) / (sigma * np.sqrt(2 * np.pi))
        axes.plot(x, density, color=colour)
    for marker, mine, place in (("o", bag, -0.25), ("x", ~bag, -0.6)):
        for same, colour in ((True, OWN), (False, OTHER)):
            chosen = mine & (found.same == same)
            axes.plot(y[chosen], np.full(chosen.sum(), place), marker, ls="", color=colour)
    axes.set(xlabel="similarity $y_j$", ylabel=r"$\beta_r\,\phi(y \mid \mu_r, \sigma_r)$")
    axes.set_yticks([0, 1, 2, 3])
    axes.text(x[0], -0.25, "S", va="center")
    axes.text(x[0], -0.6, "C", va="center")
    return figure


def cfl_figure() -> Figure:
    """Cosines of the updates of twelve clients in two clusters, ordered by CFL's cut."""
    rng = np.random.default_rng(1)
    direction = rng.normal(size=400)
    updates = [
        (np.where(i % 2, 1, -1) * direction + 1.2 * rng.normal(size=400)).astype(np.float32)
        for i in range(12)
    ]
    alpha = cosines(gram(updates))
    cut = bipartition(alpha)
    order = [*cut.first, *cut.second]
    figure, panels = plt.subplots(1, 2, figsize=(6, 3), layout="constrained")
    for axes, rows, title in zip(
        panels, (range(12), order), ("as they came", "by the cut"), strict=True
    ):
        image = axes.imshow(alpha[np.ix_(rows, rows)], cmap="RdBu", vmin=-1, vmax=1)
        axes.set_xticks(range(12), rows, fontsize=7)
        axes.set_yticks(range(12), rows, fontsize=7)
        axes.set_title(title, fontsize=10)
    panels[1].axhline(len(cut.first) - 0.5, color="black")
    panels[1].axvline(len(cut.first) - 0.5, color="black")
    figure.colorbar(image, ax=panels, label=r"$\alpha_{ij}$", shrink=0.8)
    return figure


def main(folder: Path) -> None:
    """Write the pictures into a folder."""
    plt.switch_backend("agg")
    for name, made in (("nsmc", nsmc_figure), ("naem", naem_figure), ("cfl-cut", cfl_figure)):
        figure = made()
        figure.savefig(folder / f"{name}.png", dpi=130, bbox_inches="tight")
        plt.close(figure)


if __name__ == "__main__":
    main(Path(sys.argv[1]) if len(sys.argv) > 1 else Path(__file__).parent)
