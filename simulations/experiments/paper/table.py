"""What a table of `simulate paper` consists of: its runs, its claims, and the paper's set-up."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from simulations.running.study import StudySetting, Variant

PANM = ("panm-loss", "panm-grad")


@dataclass(frozen=True)
class PaperSetup:
    """What a paper says of its experiments: the data sets, the values that keys of a plan have in
    them, and the size of a peer's test set if it matters."""

    data: Sequence[str]
    values: Mapping[str, Sequence[object]]
    test_samples: int | None = None


PANM_SETUP = PaperSetup(
    data=("mnist", "fashion-mnist", "cifar10"),
    values={
        "n": (100,),
        "matching.l": (10,),
        "partition.kind": ("rotation", "label-swap"),
        "partition.clusters": (2, 4),
    },
    test_samples=100,
)
CFL_SETUP = PaperSetup(
    data=("mnist", "cifar10"),
    values={"n": (20,), "training.epochs": (3,), "training.batch": (100,)},
)


@dataclass(frozen=True)
class PaperClaim:
    """A claim of the paper about two groups of lines: one figure is above the other.

    `better` and `worse` select lines by labels ("method" is the variant's name); lines that agree
    in all other labels are compared. The claim holds where `better` is above `worse` by LEAST, or
    by either standard deviation over seeds if that is more; with a `margin`, where it is at most
    that much below.
    """

    text: str
    better: Mapping[str, str]
    worse: Mapping[str, str]
    figure: str = "accuracy_mean"
    margin: float | None = None


@dataclass(frozen=True)
class PaperTable:
    """A table or figure of the paper: its runs, and what the paper reads from them.

    `optional`: keys, or tables of keys, that a user may set for all runs; variants that set any are
    then left out.
    `setup`: what the runs are compared with to find departures; None if no paper has the table.
    `plan`: the name of the shipped plan that the runs start from, in place of `paper_plan`.
    `with_paper_rules`: further `changes`, which the paper's own rules need.
    """

    title: str
    settings: Callable[[bool], list[StudySetting]]
    variants: Sequence[Variant]
    claims: Sequence[PaperClaim]
    changes: Mapping[str, Any] = field(default_factory=dict)
    baseline: bool = True
    optional: Sequence[str] = ()
    setup: PaperSetup | None = PANM_SETUP
    plan: str | None = None
    with_paper_rules: Mapping[str, Any] = field(default_factory=dict)


def variants_of(*names: str) -> tuple[Variant, ...]:
    """Return methods as variants that change nothing else."""
    return tuple(Variant(name, name) for name in names)


def above(
    text: str, better: str, worse: Iterable[str], margin: float | None = None, **options: Any
) -> Iterator[PaperClaim]:
    """Yield the claim that a method is above each of others, or with a margin not far below."""
    where = "above" if margin is None else f"at most {100 * margin:g} points below"
    for name in worse:
        said, other = f"{text}: {better} {where} {name}", {"method": name}
        yield PaperClaim(said, {"method": better}, other, margin=margin, **options)


def panm_above(text: str, *others: str, **options: Any) -> list[PaperClaim]:
    """Return the claims of `above` for each form of PANM."""
    return [claim for method in PANM for claim in above(text, method, others, **options)]
