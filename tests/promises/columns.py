"""The columns of the table: each kind of code, without a validation loader and with one."""

from typing import NamedTuple

from tests.promises.flower import Flower
from tests.promises.kinds import Both, BuiltIn, Evaluate, Lightning, Module, Step

KINDS = {
    "built-in": BuiltIn,
    "module": Module,
    "step": Step,
    "evaluate": Evaluate,
    "both": Both,
    "lightning": Lightning,
    "flower": Flower,
}


class Column(NamedTuple):
    """A `kind` of code, whose sites give a validation loader or none."""

    kind: str
    has_validation: bool

    def __str__(self):
        return f"{self.kind}-{'triple' if self.has_validation else 'pair'}"

    def program(self, parts, sites, **options):
        """Return the `Program` that a user of this column writes."""
        return KINDS[self.kind](parts, sites, has_validation=self.has_validation, **options)


COLUMNS = [Column(kind, has_validation) for kind in KINDS for has_validation in (False, True)]
