"""The headline experiments of both papers, on their own data. Each starts from a shipped plan."""

from __future__ import annotations

from dataclasses import replace

from simulations.experiments.paper.table import (
    CFL_SETUP,
    PANM,
    PANM_SETUP,
    PaperClaim,
    PaperTable,
    panm_above,
    variants_of,
)
from simulations.running.study import StudySetting, Variant

_PANM_ON_CIFAR = replace(PANM_SETUP, data=("cifar10",))
_CFL_ON_CIFAR = replace(
    CFL_SETUP, data=("cifar10",), values={**CFL_SETUP.values, "partition.clusters": (4,)}
)
_DEFAULT_CFL = {"cfl": {"rule": "contrast"}}  # the whole table, without the plan's thresholds
_DEFAULT_PANM = {"matching.naem": "guarded", "matching.fade": 0.1}


def _one_setting(_full: bool) -> list[StudySetting]:
    return [StudySetting({})]


def _far_above(text: str, better: str, worse: str, *, points: int) -> PaperClaim:
    said = f"{text}: {better} at least {points} points above {worse}"
    return PaperClaim(said, {"method": better}, {"method": worse}, margin=-points / 100)


HEADLINES: dict[str, PaperTable] = {
    "cfl-cifar": PaperTable(
        "CFL on CIFAR-10 with permuted labels",
        _one_setting,
        (
            Variant("fedavg", "fedavg"),
            Variant("cfl paper", "cfl"),
            Variant("cfl contrast", "cfl", _DEFAULT_CFL),
        ),
        [_far_above("from about 20 % to nearly 60 %", "cfl paper", "fedavg", points=30)],
        baseline=False,
        optional=("cfl",),
        setup=_CFL_ON_CIFAR,
        plan="cfl-cifar",
    ),
    "vii-cifar": PaperTable(
        "Table VII on CIFAR-10: four rotations",
        _one_setting,
        (
            *variants_of("local", "random", "pens", "oracle", *PANM, "fedavg"),
            *(Variant(f"ifca c={c}", "ifca", {"central.clusters": c}) for c in (2, 4)),
            *variants_of("auto"),
        ),
        (
            *panm_above("PANM", "local", "random", "pens", "fedavg"),
            *panm_above("IFCA is poor with a wrong c", "ifca c=2"),
            *panm_above("on par with full IFCA", "ifca c=4", margin=0.01),
            *panm_above("PANM surpasses Oracle", "oracle"),
        ),
        setup=_PANM_ON_CIFAR,
        plan="panm-cifar",
    ),
    "swap-cifar": PaperTable(
        "Table V on CIFAR-10: swapped labels",
        _one_setting,
        variants_of("oracle", *PANM),
        [_far_above("a large margin", method, "oracle", points=2) for method in PANM],
        {"partition.kind": "label-swap"},
        baseline=False,
        setup=_PANM_ON_CIFAR,
        plan="panm-cifar",
    ),
    "recall": PaperTable(
        "Table V, with time for stage 2: precision and recall",
        _one_setting,
        (
            *variants_of("pens", *PANM),
            *(Variant(f"{method} guarded", method, _DEFAULT_PANM) for method in PANM),
        ),
        (
            *panm_above("precision", "pens", figure="precision"),
            *panm_above("recall", "pens", figure="recall"),
        ),
        baseline=False,
        setup=replace(PANM_SETUP, data=("fashion-mnist",), test_samples=None),
        plan="panm-recall",
    ),
}
