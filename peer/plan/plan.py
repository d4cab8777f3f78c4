"""The plan: what a federation agrees on, and nothing that a device decides for itself.

A plan names methods, models and data sets from what is installed. It can carry neither code nor an
import path, so that taking a stranger's plan is no more than taking numbers.
"""

from __future__ import annotations

import weakref
from pathlib import Path
from typing import Any, Self

import tomli_w
from pydantic import ValidationError, model_validator

from peer.base.files.formats import PLAN, RUN
from peer.base.files.user_files import parse_toml, text_of
from peer.errors import UserError
from peer.migrate import plans
from peer.plan.adjustment import changed_keys, obstacle, values_of, with_values
from peer.plan.catalog import OWN
from peer.plan.digests import core_and_given, digest_of, hashed_training
from peer.plan.keys import OPEN_PLACES
from peer.plan.meaning import PlanMeaning
from peer.plan.methods import BY_SUMS, USUAL_GATE, MethodTraits
from peer.plan.mistakes import describe, meant_key
from peer.plan.module_settings import REPLACED

ADJUSTABLE = ("until", "pace", "renew", "rolling", "devices")
"""Keys that may change while a federation runs: they are no part of its digest."""
_OPTIONAL_KEYS = (
    ("matching", "outer_momentum"),
    ("matching", "ema"),
    ("matching", "proximal"),
    ("network", "quantisation"),
)
"""Keys that are no part of a plan's digest while they are off."""
FOUNDING = "founding"
"""The table of an adjusted plan's text that has the federation's `digest`, and each table that has
been adjusted as it was at first."""


_DIGESTS: dict[tuple[int, MethodTraits], str] = {}
"""Those of the plans alive, by `id`: every message is checked against one. On the plan itself, a
digest would pass to its changed copies."""


class Plan(PlanMeaning):
    """What a federation agrees on. Peers refuse each other if their plans' hashes differ.

    Examples:
        >>> from panmesh import Plan
        >>> plan = Plan(n=4, method="auto", data="own", table={"label": "diagnosis"})
        >>> Plan.from_toml(plan.to_toml()).digest == plan.digest
        True
    """

    # The founding values of the adjusted keys. They are no key, so no dump or digest has them.
    _founding_values: tuple[tuple[str, Any], ...] = ()

    @model_validator(mode="after")
    def _has_peers_and_rounds(self) -> Self:
        if not self.n and (self.data != OWN or self.partition.kind != "none"):
            raise ValueError('n is missing: only data = "own" without a partition needs none')
        if not self.n and self.traits.needs_n:
            raise ValueError(f"n is missing: {self.method} draws a graph of all n peers")
        if self.last < self.rounds:
            raise ValueError(f"until = {self.until} is less than rounds = {self.rounds}")
        if self.rolls and self.privacy.enabled:
            raise ValueError("[privacy] needs a number of rounds: its epsilon is spent only once")
        return self

    @model_validator(mode="after")
    def _can_share(self) -> Self:
        if self.epsilon and not self.by_sums:
            raise ValueError('epsilon is the noise of sums: it needs share = "sums"')
        if self.epsilon and self.privacy.enabled:
            raise ValueError("epsilon and privacy.noise both add noise: leave out one of them")
        if self.training.hold_out and self.has_noise:
            raise ValueError("epsilon does not cover training.hold_out: leave that out")
        if self.by_sums and self.method not in BY_SUMS and not self.traits.is_alone:
            raise ValueError(
                f'{self.method} needs single models, which share = "sums" does not send: the '
                f"method must be {' or '.join(BY_SUMS)}"
            )
        if self.by_sums and self.n > OPEN_PLACES:
            raise ValueError(f'share = "sums" is for at most {OPEN_PLACES} peers')
        return self

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        if self.min_peers is not None and self.min_peers > self.places:
            raise ValueError(f"min_peers = {self.min_peers} is more than n = {self.places}")
        if self.final.sums and self.n > OPEN_PLACES:
            raise ValueError(f"final.sums is for at most {OPEN_PLACES} peers: set it to false")
        names = self.class_names
        if names is not None and len({name.strip() for name in names}) < len(names):
            raise ValueError("class_names has a name twice")
        if names is not None and self.classes not in (None, len(names)):
            raise ValueError(f"class_names are {len(names)}, but classes = {self.classes}")
        if (sizes := self.partition.sizes) is not None and sum(sizes) != self.n:
            raise ValueError(f"partition.sizes are {sum(sizes)} peers in sum, not n = {self.n}")
        if (assigned := self.partition.assignment) is not None and not 0 < len(assigned) == self.n:
            raise ValueError(f"partition.assignment has {len(assigned)} peers, not n = {self.n}")
        if (sites := self.partition.names) is not None and not len(set(sites)) == len(
            sites
        ) == self.n:
            raise ValueError(f"partition.names must be n = {self.n} different names")
        if self.matching.t1 is not None and self.matching.t1 > self.rounds:
            raise ValueError(
                f"matching.t1 = {self.matching.t1} is more than rounds = {self.rounds}"
            )
        quantising = "network" if self.network.quantisation else "central"
        if getattr(self, quantising).quantisation and self.network.precision != "float32":
            raise ValueError(
                f"{quantising}.quantisation and network.precision = {self.network.precision} both "
                "round models: leave out one of them"
            )
        if self.training.tailor and self.privacy.enabled:
            raise ValueError("[privacy] needs the same training at all peers: omit training.tailor")
        if self.ema and self.proximal:
            raise ValueError(
                "matching.ema and matching.proximal both make the exported model: leave out one"
            )
        if self.defence.rule != "mean" and self.matching.weighting != "uniform":
            raise ValueError(
                f"defence.rule = {self.defence.rule} counts all models equally: "
                f"matching.weighting = {self.matching.weighting} goes with mean only; "
                'set it to "uniform"'
            )
        return self

    def _dump(self, *, exclude_none: bool = False) -> dict[str, Any]:
        """Return the plan's core keys, and those others that are not at their defaults."""
        table = self.model_dump(mode="json", exclude_none=exclude_none)
        return core_and_given(table, self.model_dump(mode="json", exclude_defaults=True))

    def _hashed(self, *, exclude_none: bool = False) -> dict[str, Any]:
        table = self._dump(exclude_none=exclude_none)
        return table | {"training": hashed_training(table["training"], self.training)}

    @property
    def adjusted_keys(self) -> list[str]:
        """The dotted keys that have other values than the federation was founded with."""
        return [key for key, _ in self._founding_values]

    @property
    def founding(self) -> Self:
        """The plan before any key of training or of waiting was adjusted."""
        if not self._founding_values:
            return self
        plan = with_values(self, dict(self._founding_values))
        plan._founding_values = ()
        return plan

    def founded_as(self, founding: Plan) -> Self:
        """Return these values as an adjustment of `founding`, in those keys that allow it."""
        keys = [key for key in changed_keys(founding, self) if not obstacle(key, founding, self)]
        plan = self.model_copy()
        plan._founding_values = tuple(values_of(founding, keys).items())
        return plan

    @property
    def digest(self) -> str:
        """The plan's hash, as 32 hex digits. Keys that may be edited during a run do not count."""
        key = id(self), self.traits  # a method of one's own may be registered later
        if key not in _DIGESTS:
            _DIGESTS[key] = self.founding._digest()
            weakref.finalize(self, _DIGESTS.pop, key, None)
        return _DIGESTS[key]

    @property
    def fingerprint(self) -> str:
        """A hash of all that the plan's file states, which a new key of plans does not change.

        The digest alone would miss whether it gives its `epochs`, or asks for a verdict.
        """
        return digest_of({"digest": self.digest, "keys": self._hashed(exclude_none=True)})

    def _digest(self) -> str:
        table = {key: own for key, own in self._hashed().items() if key not in ADJUSTABLE}
        if final := table.pop("final", None):  # a verdict changes no model
            final.pop("verdict", None)
            table |= {"final": final} if final else {}
        if self.app_server != REPLACED:  # neither does the check of an app's code
            table.pop("app_server", None)
        if self.partition.sizes is None:
            del table["partition"]["sizes"]
        # What the method decides counts as if the plan said it.
        table["matching"] |= {
            "sketch_buckets": self.matching.sketch_buckets or self.traits.sketch_buckets,
            "merge": self.merge,
        }
        table["defence"] = self.defence_in_use.model_dump(mode="json", include={*table["defence"]})
        if self.defence_in_use.gate_share == USUAL_GATE.share:
            del table["defence"]["gate_share"]
        if self.merge is None:
            del table["matching"]["merge"], table["matching"]["merge_rounds"]
        for part, key in _OPTIONAL_KEYS:
            table[part][key] = getattr(self, key)
            if not table[part][key]:
                del table[part][key]
        # A module's finer steps are the sender's affair: a receiver reads any.
        if self.quantisation and self.network.quantisation is None:
            table["network"]["quantisation"] = self.traits.quantisation
        return digest_of(table)

    def to_toml(self) -> str:
        """Return the plan as TOML that `from_toml` reads back."""
        table = self._dump(exclude_none=True)
        # Unmarked, a list of fitted keys would be taken for one that is still to be converted.
        mark = PLAN.comment if "tailor" in table["training"] else ""
        if self._founding_values:
            founded = self.founding._dump(exclude_none=True)
            names = dict.fromkeys(key.partition(".")[0] for key in self.adjusted_keys)
            table[FOUNDING] = {"digest": self.digest} | {name: founded[name] for name in names}
        return mark + tomli_w.dumps(table)

    @classmethod
    def _of_table(cls, table: dict[str, Any], source: str) -> Self:
        """Return the plan of a text's keys. Raises ValidationError and UserError."""
        founded = table.pop(FOUNDING, None)
        in_use = cls.model_validate(table)
        if founded is None:
            return in_use
        if not isinstance(founded, dict):
            raise UserError(f"{source}: {FOUNDING} must be a table", "panmesh writes it by itself")
        digest = founded.pop("digest", None)
        # The stated digest is never taken over. It only voids the table in a file that has since
        # become another plan, as by bootstrap change.
        try:
            founding = cls.model_validate(table | founded)
        except ValidationError:
            return in_use
        plan = in_use.founded_as(founding)
        return plan if plan.digest == founding.digest == digest else in_use

    @classmethod
    def from_toml(cls, text: str, *, source: str = "the plan") -> Self:
        """Parse a plan. Raises UserError that names the key and what is wrong with it."""
        RUN.check_text(text, source)
        PLAN.check_text(text, source)
        try:
            table = parse_toml(plans.converted(text))
        except ValueError as error:
            raise UserError(f"{source} is not valid TOML: {error}") from None
        try:
            return cls._of_table(table, source)
        except ValidationError as error:
            hint = 'the manual\'s "Keys of a plan" lists every key'
            if any(item["type"] == "extra_forbidden" for item in error.errors()):
                hint += "; for a key of a newer panmesh, upgrade it on this machine"
            if meant := meant_key(error, cls):
                hint = f"{meant} {hint}"
            raise UserError(f"{source}: " + describe(error), hint) from None

    @classmethod
    def load(cls, path: Path | str) -> Self:
        """Read a plan file. Raises UserError when it cannot be read or is not a plan."""
        return cls.from_toml(text_of(Path(path), "the plan"), source=str(path))
