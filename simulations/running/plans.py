"""The plans that simulations run: those that ship, by name, and those of live federations."""

from __future__ import annotations

from collections.abc import Sequence
from difflib import get_close_matches
from importlib.resources import files
from pathlib import Path

from peer.base.logs import warn_once
from peer.base.sources import Sources
from peer.errors import UserError
from peer.plan import Plan
from peer.plan.catalog import OWN
from peer.runtime.start.plan_check import check_plan
from peer.wording import flag

IN_CHECKOUT = Path("simulations", "plans")
SET_N = "--set n=8"
"""How a study is given n."""
_IN_PYTHON = 'n = 8 in the plan, or simulations.running.run.changed(plan, {"n": 8})'


def shipped_plans() -> dict[str, Path]:
    """Return the files of the plans that come with panmesh, by name."""
    folder = Path(str(files("simulations") / "plans"))
    return {path.stem: path for path in sorted(folder.glob("*.toml"))}


def find_plan(given: str | Path, folder: Path = Path(), *, others: Sequence[str] = ()) -> Path:
    """Return the file `folder`/`given`, or where there is none that of a shipped plan.

    A shipped plan is called NAME or simulations/plans/NAME.toml. Raises UserError for an unknown
    name; `others` are further names that the caller would have taken.
    """
    path = Path(given)
    own = folder / path
    is_name = len(path.parts) == 1 and not path.suffix
    as_in_checkout = path.parent == IN_CHECKOUT and path.suffix == ".toml"
    if not (is_name or as_in_checkout) or (own.exists() and not own.is_dir()):
        return own
    shipped = shipped_plans()
    if path.stem in shipped:
        return shipped[path.stem]
    if own.is_dir():
        return own
    known = [*shipped, *others]
    near = get_close_matches(path.stem, known)
    raise UserError(
        f"there is no file {own}, and nothing of that name comes with panmesh",
        f"did you mean {' or '.join(near)}?" if near else f"there are {', '.join(known)}",
    )


def load_plan(given: str | Path, folder: Path = Path(), *, others: Sequence[str] = ()) -> Plan:
    """Return the plan that `find_plan` finds. Raises UserError."""
    return Plan.load(find_plan(given, folder, others=others))


def simulated(plan: Plan, how: str = _IN_PYTHON) -> Plan:
    """Return the plan of the first T rounds, run at once.

    Raises UserError for a plan that starts from an exported model, or has no n; `how` says how to
    give one.
    """
    if plan.start is not None:
        raise UserError(
            "the plan starts from an exported model, which a simulation cannot",
            "leave out the key start in a copy of the plan",
        )
    if not plan.n:
        raise UserError("the plan has no n, the number of peers to simulate", f"give {how}")
    if plan.until is None and not plan.pace and plan.renew is None:
        return plan
    warn_once(
        f"until, pace and renew are for live devices: simulating the first {plan.rounds} rounds"
    )
    # A rolling plan never trains on its validation samples, not even in its first T rounds.
    rolling = plan.rolls or plan.rolling
    return plan.model_copy(update={"until": None, "pace": 0.0, "renew": None, "rolling": rolling})


def check_sources(plan: Plan, sources: Sources) -> None:
    """Raise UserError unless all peers of a plan can run with the sources. It reads no data."""
    from peer.learning.kinds.kind import kind_of  # it imports numpy

    check_plan(plan, central=True, data=sources.texts.data)
    kind_of(sources).check(plan)
    if plan.data == OWN and sources.data is None and sources.flower is None:
        raise UserError(
            "the plan wants each peer's own data", "name data to split: " + flag("data", "SPEC")
        )
