"""The headline experiments of both papers, on their own data. Each starts from a shipped plan."""

from __future__ import annotations

from dataclasses import replace

from simulations.experiments.paper.table import PANM, PANM_SETUP, PaperTable, variants_of
from simulations.running.study import StudySetting, Variant

_ON_CIFAR = replace(PANM_SETUP, data=("cifar10",))


def _one_setting(_full: bool) -> list[StudySetting]:
    return [StudySetting({})]


HEADLINES: dict[str, PaperTable] = {
    "vii-cifar": PaperTable(
        "Table VII on CIFAR-10: a hundred peers in four rotations",
        _one_setting,
        (
            *variants_of("local", "random", "pens", "oracle", *PANM, "fedavg"),
            *(Variant(f"ifca c={c}", "ifca", {"central.clusters": c}) for c in (2, 4)),
            *variants_of("auto"),
        ),
        (),
        setup=_ON_CIFAR,
        plan="panm-cifar",
    ),
    "swap-cifar": PaperTable(
        "Table V on CIFAR-10: swapped labels, PANM against the oracle",
        _one_setting,
        variants_of("oracle", *PANM),
        (),
        {"partition.kind": "label-swap"},
        baseline=False,
        setup=_ON_CIFAR,
        plan="panm-cifar",
    ),
}
