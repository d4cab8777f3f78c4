"""An optimiser with its rate, and the record of how the sites have chosen it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any, Final, Literal, NamedTuple

Optimiser = Literal["sgd", "adamw", "damped-adamw", "muon"]
"""Their order is a format, since a checkpoint has an optimiser's place."""
DAMPED: Final = ("damped-adamw", "muon")
"""The optimisers that damp a long round, by `AdamW.share_squares`. They need torch's tensors."""

TRAINING: Final = "training"
"""The key of `Chosen.to_json` in the notes of a row, and in a summary."""
_TITLES: Final = {"adamw": "AdamW", "damped-adamw": "damped AdamW", "muon": "Muon", "sgd": "SGD"}


class Recipe(NamedTuple):
    """An `optimiser`, and its learning rate `lr` in round 1."""

    optimiser: Optimiser
    lr: float

    def __str__(self) -> str:
        return f"{_TITLES[self.optimiser]} at a rate of {self.lr:g}"

    @property
    def keys(self) -> dict[str, str | float]:
        """The dotted keys by which a plan trains so, without a race."""
        return {"training.optimiser": self.optimiser, "training.lr": self.lr}


class Chosen(NamedTuple):
    """A `recipe`, and the number of `sites` whose validation errors have chosen it."""

    recipe: Recipe
    sites: int

    def __str__(self) -> str:
        if not self.sites:
            return f"{self.recipe}, since there are too few validation samples to choose by"
        who = "one site" if self.sites == 1 else f"{self.sites} sites"
        return f"{self.recipe}, chosen by the validation samples of {who}"

    def to_json(self) -> dict[str, Any]:
        """Return its `optimiser`, `lr` and `sites`."""
        return {**self.recipe._asdict(), "sites": self.sites}

    @classmethod
    def in_json(cls, record: Any) -> Chosen | None:
        """Return the choice under `TRAINING` in some notes or a summary; None if there is none."""
        match record.get(TRAINING):
            case {"optimiser": name, "lr": float(lr), "sites": int(sites)} if name in [*_TITLES]:
                return cls(Recipe(name, lr), sites)
        return None


def most_common(choices: Iterable[Chosen]) -> tuple[Chosen, int] | None:
    """Return the recipe that most of some peers have chosen, and their number. In a tie, the choice
    of more sites wins."""
    ordered = sorted(choices, key=lambda chosen: (-chosen.sites, chosen.recipe))
    votes = Counter(chosen.recipe for chosen in ordered)
    best = max(ordered, key=lambda chosen: votes[chosen.recipe], default=None)
    return None if best is None else (best, votes[best.recipe])
