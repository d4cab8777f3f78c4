"""Programs of 0.6.0 that 0.7.0 has broken. They keep their choices, whatever a seed draws later.

When a fault is mended, remove its `fault` and `signs`, and keep the case.
"""

from typing import NamedTuple

from tests.releases.drawn.choices import Choices
from tests.releases.drawn.comparing import EXCEPTION, FILES, SCORE


class Case(NamedTuple):
    """A program that is written for a release."""

    choices: Choices
    fault: str = ""
    """What the checkout is known to do wrong."""
    signs: tuple = ()
    """The kinds of difference by which that fault shows. Any other kind fails the test."""
    release: str = "44079994"


CASES = {
    "a step that adds noise": Case(
        Choices(
            code="step",
            call="simulate_sites",
            method="auto",
            sites=4,
            rounds=6,
            keys={"training.epochs": 1},
            labels="conflicting",
            samples=96,
            augmentation="noise",
        )
    ),
    # In 0.7.0 this fleet also fell from 78 to 46 % at its renewal, since all peers came back.
    "a stored fleet whose step adds noise": Case(
        Choices(
            code="step",
            call="run",
            method="auto",
            sites=4,
            rounds=8,
            keys={"tailored": True, "final.sums": False, "final.groups": False},
            labels="conflicting",
            samples=96,
            augmentation="noise",
            is_resumed=True,
        )
    ),
    "a step with a pair of loaders and a blend": Case(
        Choices(
            code="step",
            call="simulate_sites",
            method="fedavg",
            rounds=4,
            keys={"final.blend": True},
            labels="conflicting",
            samples=96,
        )
    ),
    "a step and a plan without epochs": Case(
        Choices(code="step", call="simulate_topology", method="dpsgd", rounds=6, samples=24)
    ),
    "Lightning that adds noise": Case(
        Choices(
            code="lightning",
            call="simulate_sites",
            method="local",
            samples=96,
            augmentation="noise",
        )
    ),
    "a regression on a graph that adds noise": Case(
        Choices(
            code="step",
            call="simulate_topology",
            method="dpsgd",
            task="number",
            augmentation="noise",
            has_out=True,
        )
    ),
    "Lightning with a pair of loaders and a blend": Case(
        Choices(
            code="lightning",
            call="simulate_sites",
            method="panm-grad",
            rounds=3,
            keys={"final.blend": True, "training.epochs": 3, "tailored": False},
            labels="conflicting",
        )
    ),
    "Lightning and a plan without epochs": Case(
        Choices(code="lightning", call="run", method="fedavg", rounds=4, samples=24)
    ),
    "a tailored module with few samples and a blend": Case(
        Choices(
            code="module",
            call="run",
            method="panm-loss",
            rounds=3,
            keys={"final.blend": True, "tailored": True},
            labels="conflicting",
            samples=24,
            batching="sampler",
        ),
        fault="after three rounds with 24 samples, the blend of two sites in conflict is worse",
        signs=(SCORE,),
    ),
    "an app that saves its model": Case(
        Choices(
            code="flower",
            call="run",
            method="auto",
            sites=4,
            rounds=4,
            samples=24,
            app_saves="after training",
        )
    ),
    "an app with arrays in its state": Case(
        Choices(code="flower", call="run", method="fedavg", app_state="arrays", export="npz"),
        fault="the export of a Flower app has the arrays of context.state among those of the model",
        signs=(EXCEPTION, FILES),
    ),
}
