"""The directory: every peer's short sketch of h in one round, published to all.

In a federation with keys a peer signs its entry, and entries spread by gossip: a peer that is asked
also passes on the entries that it has collected. So a few requests bring the whole directory.
[choice] Without keys nobody passes entries on, because one liar could forge all of them. Each peer
is asked for its own entry then. Both ways give the same entries and the same payload.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from peer.errors import ForgedError, ProtocolError, RefusedError
from peer.network.wire.coding import split
from peer.network.wire.fields import MAX_UPDATES, Reason
from peer.network.wire.messages import Entries, Lookup

if TYPE_CHECKING:
    from peer.network.security.membership_file import Credentials

FEW = 3
"""[choice] When no more entries are missing, their owners are asked at once."""


class Entry(NamedTuple):
    """A peer's sketch of a round (`peer.matching.panm.sketch.shorten`), and the proof that the peer
    has signed it: public key and signature in hexadecimal digits, empty without keys.

    `relayed`: it came from another peer, which may have kept it from an earlier run.
    """

    round: int
    sketch: bytes
    proof: str = ""
    relayed: bool = False

    def signed(self, plan: str, credentials: Credentials | None) -> Entry:
        """Return the entry with this peer's proof for a plan's digest, where there are keys."""
        if credentials is None:
            return self
        return self._replace(proof=credentials.sign_entry(self._statement(plan)))

    def signer(self, plan: str, credentials: Credentials) -> str:
        """Return the id of the peer that has signed the entry. Raises ForgedError if none has."""
        signer = credentials.signer_of_entry(self._statement(plan), self.proof)
        if signer is None:
            raise ForgedError("an entry of the directory has a wrong signature")
        return signer

    def _statement(self, plan: str) -> bytes:
        """Return what the peer signs: the entry holds for one plan digest and one round."""
        return f"{plan} {self.round} ".encode() + self.sketch


def reply_with(directory: Mapping[int, Entry], request: Lookup) -> tuple[Entries, list[memoryview]]:
    """Answer a request from a directory whose first entry is the own one. Raises RefusedError."""
    if not directory:
        raise RefusedError(Reason.BAD_REQUEST, "this plan has no directory")
    own, *others = directory
    owners = (own, *sorted({*others} & {*request.others}))[:MAX_UPDATES]
    proofs = tuple(directory[j].proof for j in owners)
    reply = Entries(round=directory[own].round, owners=owners, proofs=proofs)
    return reply, split(b"".join(directory[j].sketch for j in owners))


def read_entries(
    reply: Entries, chunks: Sequence[memoryview], asked: Sequence[int], size: int
) -> dict[int, Entry]:
    """Return the entries of a reply by owner, each sketch of `size` bytes; proofs are not checked.

    `asked`: the sender, then the others that it was asked for. Raises ProtocolError.
    """
    if not {asked[0]} <= {*reply.owners} <= {*asked}:
        raise ProtocolError("not the entries that were asked for")
    sketches, count = b"".join(chunks), len(reply.owners)
    if (len(sketches), len(reply.proofs), len({*reply.owners})) != (count * size, count, count):
        raise ProtocolError("not one sketch and one proof for each owner")
    parts = (sketches[start : start + size] for start in range(0, len(sketches), size))
    return {
        j: Entry(reply.round, sketch, proof, relayed=j != asked[0])
        for j, sketch, proof in zip(reply.owners, parts, reply.proofs, strict=True)
    }


LookUp = Callable[[Sequence[int], Sequence[int]], Awaitable[Mapping[int, Entry]]]
"""Asks some peers at once for their own entries and for those of others; returns all by owner."""


async def collect(
    wanted: Sequence[int], look_up: LookUp, rng: np.random.Generator, *, gossip: bool
) -> dict[int, Entry]:
    """Return the entries of `wanted` that can be had, in the order of their owners.

    Pull gossip (A. Demers et al., "Epidemic algorithms for replicated database maintenance", 1987):
    ask one peer after another for all that is missing. Gossip ends at the first peer that does not
    answer, so that time-outs do not add up. No entry is received twice.
    """
    missing: list[int] = rng.permutation(np.array(wanted, dtype=np.int64)).tolist()
    found: dict[int, Entry] = {}
    steps = 2 * math.ceil(math.log2(len(missing) + 1)) if gossip else 0
    for _ in range(steps):
        if len(missing) <= FEW:
            break
        asked = missing.pop()
        found |= await look_up([asked], missing)
        missing = [j for j in missing if j not in found]
        if asked not in found:
            break
    found |= await look_up(missing, [])
    return dict(sorted(found.items()))
