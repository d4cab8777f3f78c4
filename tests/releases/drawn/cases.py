"""Programs that a release once broke. They keep their choices, whatever a seed draws later."""

from tests.releases.drawn.choices import Choices

CASES = {
    "a step that adds noise": Choices(
        code="step",
        call="simulate_sites",
        method="auto",
        sites=4,
        rounds=6,
        keys={"training.epochs": 1},
        labels="conflicting",
        samples=96,
        augmentation="noise",
    ),
    "a stored fleet whose step adds noise": Choices(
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
    ),
    "a step with a pair of loaders and a blend": Choices(
        code="step",
        call="simulate_sites",
        method="fedavg",
        rounds=4,
        keys={"final.blend": True},
        labels="conflicting",
        samples=96,
    ),
    "a step and a plan without epochs": Choices(
        code="step", call="simulate_topology", method="dpsgd", rounds=6, samples=24
    ),
    "Lightning that adds noise": Choices(
        code="lightning", call="simulate_sites", method="local", samples=96, augmentation="noise"
    ),
    "a regression on a graph that adds noise": Choices(
        code="step",
        call="simulate_topology",
        method="dpsgd",
        task="number",
        augmentation="noise",
        has_out=True,
    ),
    "Lightning with a pair of loaders and a blend": Choices(
        code="lightning",
        call="simulate_sites",
        method="panm-grad",
        rounds=3,
        keys={"final.blend": True, "training.epochs": 3, "tailored": False},
        labels="conflicting",
    ),
    "Lightning and a plan without epochs": Choices(
        code="lightning", call="run", method="fedavg", rounds=4, samples=24
    ),
    "a tailored module with few samples and a blend": Choices(
        code="module",
        call="run",
        method="panm-loss",
        rounds=3,
        keys={"final.blend": True, "tailored": True},
        labels="conflicting",
        samples=24,
        batching="sampler",
    ),
    "an app that saves its model": Choices(
        code="flower",
        call="run",
        method="auto",
        sites=4,
        rounds=4,
        samples=24,
        app_saves="after training",
    ),
    "an app with arrays in its state": Choices(
        code="flower", call="run", method="fedavg", app_state="arrays", export="npz"
    ),
}
