"""What the tables of a plan have in common."""

from __future__ import annotations

from typing import Annotated

from pydantic import BaseModel, ConfigDict, Field


class PlanTable(BaseModel):
    """A table of the plan: immutable, and a key it does not know is an error."""

    model_config = ConfigDict(extra="forbid", frozen=True, protected_namespaces=())


MAX_PEERS = 100_000
LEAST_MEMBERS = 3
"""Of a masked sum. Of two members, each could subtract its own values from it."""
LEAST_SHARED = 3
"""[choice] Validation rows from which on their errors leave a site."""
MANY_MEMBERS = 6
"""[choice] Among fewer, two sums of one figure, such as of a mean and of its square, may let a
member solve for the others' figures. So the second of such sums takes only rough values."""
MODULE = r"^[0-9a-f]{32}-([0-9]{1,5}|100000)$"
"""The name of a user's module: the digest of its layers, and the classes that it was made for."""
ClassName = Annotated[str, Field(min_length=1, max_length=200)]
