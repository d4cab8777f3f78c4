"""What `simulate paper` runs: the tables and figures of the PANM paper, two of CFL, and the rivals.

Each lists what varies, the compared methods and what is claimed of them. The default size takes two
cores an hour at most. Models and the numbers of rounds and images are [choice], also those of
`full`. The experiments on the papers' own data are in `headlines`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from peer.plan import Plan
from peer.plan.methods import traits_of
from simulations.experiments.paper.headlines import HEADLINES
from simulations.experiments.paper.table import (
    CFL_SETUP,
    PANM,
    PANM_SETUP,
    PaperClaim,
    PaperSetup,
    PaperTable,
    above,
    panm_above,
    variants_of,
)
from simulations.running.study import StudySetting, Variant

SEARCH_ROUNDS = 6
GAP = "gap"


def _panm_varies(varied: str) -> PaperSetup:
    values = {key: value for key, value in PANM_SETUP.values.items() if key != varied}
    return replace(PANM_SETUP, values=values)


def _cfl_with(values: Mapping[str, Sequence[object]]) -> PaperSetup:
    return replace(CFL_SETUP, values={**CFL_SETUP.values, **values})


def paper_plan(full: bool) -> Plan:
    """Return what all tables start from: n = 100, l = 10, k = 5, images in four rotations."""
    model = "lenet" if full else "mlp"
    return Plan.model_validate(
        {
            "name": "paper",
            "n": 100,
            "rounds": 100 if full else 40,
            "data": "fashion-mnist",
            "model": model,
            "training": {"lr": _learning_rate(model)},
            "matching": {"l": 10, "k": 5},
            "partition": {
                "kind": "rotation",
                "clusters": 4,
                "train_per_peer": 500 if full else 300,
            },
        }
    )


def _learning_rate(model: str) -> float:
    return 0.05 if model == "mlp" else 0.02


ON_DIGITS: Mapping[str, Any] = {
    "data": "digits", "model": "mlp", "training.lr": 0.05, "training.batch": 10,
}  # fmt: skip
"""What trains on images of 8 x 8."""


def _data_sets(full: bool) -> list[StudySetting]:
    return [
        StudySetting(
            {"data": name}, {"data": name, "model": model, "training.lr": _learning_rate(model)}
        )
        for name, model in (
            ("mnist", "lenet" if full else "mlp"),
            ("fashion-mnist", "lenet" if full else "mlp"),
            ("cifar10", "cnn" if full else "lenet"),
        )
    ]


def _heterogeneity(_full: bool) -> list[StudySetting]:
    return [
        _partition(kind, clusters) for kind in ("rotation", "label-swap") for clusters in (2, 4)
    ]


def _rotations(_full: bool) -> list[StudySetting]:
    return [_partition("rotation", clusters) for clusters in (2, 4)]


def _separable(_full: bool) -> list[StudySetting]:
    partitions = (("label-permutation", 4), ("rotation", 4), ("label-swap", 4), ("none", 1))
    return [
        StudySetting(
            {"partition": kind if kind == "none" else f"{kind} K={clusters}", "peers": str(n)},
            {"partition.kind": kind, "partition.clusters": clusters, "n": n},
        )
        for kind, clusters in partitions
        for n in (20, 100)
    ]


def _partition(kind: str, clusters: int) -> StudySetting:
    return StudySetting(
        {"partition": f"{kind} K={clusters}"},
        {"partition.kind": kind, "partition.clusters": clusters},
    )


def _grid(_full: bool) -> list[StudySetting]:
    return [
        StudySetting({"l": str(l), "k": str(k)}, {"matching.l": l, "matching.k": k})
        for l in (10, 20)  # noqa: E741
        for k in (3, 5, 8)
    ]


def _one_key(label: str, key: str, small: Sequence[Any], full: Sequence[Any]) -> Any:
    """Return the settings of one key: some values, and those of the full size."""
    return lambda whole: [
        StudySetting({label: str(v)}, {key: v}) for v in (full if whole else small)
    ]


_TOWARDS_STATIONARITY: Mapping[str, Any] = {
    "rounds": 100,
    "partition.train_per_peer": 600,
    "training.epochs": 3,
    "training.batch": 100,
    "training.lr": 0.1,
    "training.momentum": 0.0,
    "training.weight_decay": 0.05,
    "cfl.eps2": 0.2,
}
"""CFL's own rule waits until the mean update falls to a tenth, which momentum's noise prevents.

It then needs clusters that no single model suits. Without weight decay, the mlp learns two
rotations at once.
"""

EVERYBODY = variants_of("local", "fixed", "random", "oracle", "pens", "panm-loss", "panm-grad")
BLIND = ("local", "fixed", "random")

TABLES: dict[str, PaperTable] = {
    **HEADLINES,
    "iii": PaperTable(
        "Table III: probability that all neighbours are true, theory and runs",
        lambda _: [StudySetting({"clusters": str(k)}, {"partition.clusters": k}) for k in (4, 2)],
        variants_of("pens", "panm-loss", "panm-grad"),
        (),
        {"rounds": SEARCH_ROUNDS, "matching.t1": SEARCH_ROUNDS},
        baseline=False,
        setup=replace(PANM_SETUP, test_samples=None),
    ),
    "iv": PaperTable(
        "Table IV: three data sets, two rotations",
        _data_sets,
        EVERYBODY,
        (
            PaperClaim(
                "FixTopology improves on local training", {"method": "fixed"}, {"method": "local"}
            ),
            PaperClaim(
                "Random improves on local training", {"method": "random"}, {"method": "local"}
            ),
            *above("wrong neighbours impede", "oracle", ("fixed", "random")),
            *panm_above("PANM", "pens", "random", "fixed"),
            *panm_above("PANM surpasses Oracle", "oracle"),
        ),
        {"partition.clusters": 2},
    ),
    "v": PaperTable(
        "Table V: rotation and label swap, two and four clusters",
        _heterogeneity,
        EVERYBODY,
        (
            *panm_above("PANM is robust", "pens", "random", "fixed"),
            *panm_above("PANM outperforms Oracle in some", "oracle"),
            *(
                claim
                for m in PANM
                for figure in ("precision", "recall")
                for claim in above(f"stage 2, {figure}", m, ("pens",), figure=figure)
            ),
        ),
    ),
    "vi": PaperTable(
        "Table VI: candidates l and neighbours k",
        _grid,
        variants_of("oracle", "pens", "panm-loss", "panm-grad"),
        (
            *(
                PaperClaim(
                    f"{method} gains with k: k=8 above k=3",
                    {"method": method, "k": "8"},
                    {"method": method, "k": "3"},
                )
                for method in ("oracle", "panm-loss")
            ),
            *above("PANM-Loss surpasses Oracle in most", "panm-loss", ("oracle",)),
            PaperClaim(
                "PENS needs small k/l: k=3 above k=8",
                {"method": "pens", "k": "3"},
                {"method": "pens", "k": "8"},
            ),
        ),
        setup=_panm_varies("matching.l"),
    ),
    "vii": PaperTable(
        "Table VII: peers among themselves, and central methods",
        _rotations,
        (
            *variants_of("fedavg"),
            *(Variant(f"ifca c={c}", "ifca", {"central.clusters": c}) for c in (2, 4)),
            Variant("ifca c=4, 10 %", "ifca", {"central.clusters": 4, "central.fraction": 0.1}),
            *variants_of("panm-loss", "panm-grad"),
        ),
        (
            PaperClaim(
                "a tenth of the peers a round is too few for IFCA",
                {"method": "ifca c=4"},
                {"method": "ifca c=4, 10 %"},
            ),
            *(
                PaperClaim(
                    f"IFCA is poor with a wrong c (2 models, 4 clusters): {method} above it",
                    {"method": method, "partition": "rotation K=4"},
                    {"method": "ifca c=2", "partition": "rotation K=4"},
                )
                for method in PANM
            ),
            *panm_above("on par with full IFCA", "ifca c=4", margin=0.01),
            *panm_above("PANM", "fedavg"),
        ),
    ),
    "train-size": PaperTable(
        "Figure 7, left: training images of a peer",
        _one_key("images", "partition.train_per_peer", (100, 200, 400), (100, 250, 500, 1000)),
        EVERYBODY,
        (*panm_above("PANM", *BLIND, "pens"), *panm_above("comparable", "oracle", margin=0.01)),
    ),
    "peers": PaperTable(
        "Figure 7, right: number of peers",
        _one_key("peers", "n", (40, 60, 80), (40, 60, 100, 200)),
        EVERYBODY,
        (*panm_above("PANM", *BLIND, "pens"), *panm_above("comparable", "oracle", margin=0.01)),
        setup=_panm_varies("n"),
    ),
    "cosines": PaperTable(
        "Figure 2: the two cosines of PANM-Grad, alone and together",
        _one_key("alpha", "matching.alpha", (0.0, 0.5, 1.0), (0.0, 0.25, 0.5, 0.75, 1.0)),
        variants_of("panm-grad"),
        tuple(
            PaperClaim(f"both cosines above {name} alone", {"alpha": "0.5"}, {"alpha": alpha})
            for name, alpha in (("that of h (alpha = 0)", "0.0"), ("that of g (alpha = 1)", "1.0"))
        ),
        {"matching.fade": 0.0},  # the paper's own sum, whatever converges
    ),
    "cfl": PaperTable(
        "CFL: the true clusters come apart, and then nothing more",
        _separable,
        variants_of("cfl"),
        (),
        {"rounds": 100, "partition.train_per_peer": 300, "model": "mlp", "training.lr": 0.05},
        baseline=False,
        setup=_cfl_with({"partition.kind": ("label-permutation", "none")}),
        with_paper_rules=_TOWARDS_STATIONARITY,
    ),
    GAP: PaperTable(
        "CFL: the separation gap by samples and rounds, of updates and gradients",
        _one_key(
            "samples",
            "partition.train_per_peer",
            (20, 50, 100, 200, 500),
            (20, 50, 100, 200, 500, 1000, 2000),
        ),
        variants_of("fedavg"),
        (),
        # These are the numbers of the paper's experiment on images, up to its first split.
        {
            "n": 20,
            "rounds": 50,
            "partition.kind": "label-permutation",
            "training.epochs": 3,
            "training.batch": 100,
        },
        baseline=False,
        setup=_cfl_with({"partition.clusters": (4,)}),
    ),
}


OURS = "kith"
_KEYS: Mapping[str, Any] = {"matching.merge": "bag", "matching.outer_momentum": 0.5}
"""What kith has by default and others have not, beside quantisation."""
_OPTIONS: Mapping[str, Mapping[str, Any]] = {
    "-": {"matching.merge": "none", "matching.outer_momentum": 0.0, "network.quantisation": 0.0},
    "+": _KEYS,
    "++": {**_KEYS, "network.quantisation": traits_of(OURS).quantisation},
}


def _with_keys(mark: str, *names: str) -> tuple[Variant, ...]:
    return tuple(Variant(f"{name} {mark}", name, _OPTIONS[mark]) for name in names)


def _everywhere(full: bool) -> list[StudySetting]:
    """Return two partitions of two data sets, with 100 peers and lenet too if `full`."""
    images = ("mlp", "lenet") if full else ("mlp",)
    fashion = [
        (
            f"fashion {name}",
            {"n": 100 if full else 20, "model": name, "training.lr": _learning_rate(name)},
        )
        for name in images
    ]
    digits = {**ON_DIGITS, "n": 40, "partition.train_per_peer": 50}
    return [
        StudySetting({"data": data, "partition": kind}, {**changes, "partition.kind": kind})
        for data, changes in (*fashion, ("digits mlp", digits))
        for kind in ("rotation", "label-swap")
    ]


_RIVALS = (
    "local", "random", "epidemic", "dpsgd", "dac", "pfedgraph", "pens", "panm-loss", "panm-grad",
    "oracle", "oracle-mean", "ditto", "fedfomo", "dpfl",
)  # fmt: skip
_ARMED = ("panm-grad", "pfedgraph", "oracle", "oracle-mean")
_EQUAL = ("panm-grad", "pfedgraph", "oracle")

TABLES["rivals"] = PaperTable(
    "All methods among peers (+: merging and outer momentum; ++: and quantisation; -: none)",
    _everywhere,
    (
        *variants_of(*_RIVALS), *_with_keys("-", OURS), *_with_keys("+", *_ARMED),
        *_with_keys("++", *_EQUAL), *variants_of(OURS),
    ),
    (
        *above("without the options", f"{OURS} -", _RIVALS),
        *above("with all options", OURS, [f"{name} ++" for name in _EQUAL], margin=0.001),
    ),
    {
        "rounds": 40, "partition.train_per_peer": 300,
        "matching.l": 6, "matching.k": 3,
    },
    optional=("network.quantisation", "network.precision"),
    setup=None,
)  # fmt: skip
