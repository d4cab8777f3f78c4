"""Finds the values of a config that depend on replies, by comparing two rehearsals."""

from __future__ import annotations

from typing import Any

from peer.learning.flower.instructions import TRAIN, Instruction
from peer.learning.flower.rehearsal.transcript import Transcript


def freeze_reactions(first: Transcript, second: Transcript) -> list[str]:
    """Return the keys of the configs that differ with other replies. In `first`, each then keeps
    its last value that does not come of made-up replies, or is left out if it has had none."""
    reacting: dict[tuple[str, str, str], None] = {}
    unrelated: set[tuple[str, str, str]] = set()
    last: dict[tuple[str, str, str, int], Any] = {}
    for t, own in enumerate(first.rounds):
        other = second.rounds[t].instructions if t < len(second.rounds) else {}
        for kind, by_peer in own.instructions.items():
            pairs = [(by_peer[i], other[kind][i]) for i in by_peer if i in other.get(kind, ())]
            differing = {(kind, *key) for pair in pairs for key in _differing_keys(*pair)}
            if t == 0 and kind == TRAIN:  # before any reply, only such things as clocks differ
                unrelated = {(each, *key[1:]) for key in differing for each in own.instructions}
            reacting |= dict.fromkeys(sorted(differing - unrelated))
            for index, instruction in by_peer.items():
                for (record, key), value in _values_of(instruction).items():
                    if (kind, record, key) not in reacting:
                        last[kind, record, key, index] = last[kind, record, key, -1] = value
                        continue
                    kept = last.get((kind, record, key, index), last.get((kind, record, key, -1)))
                    if kept is None:
                        del instruction.records[record][key]
                    else:
                        instruction.records[record][key] = kept
    return [*dict.fromkeys(key for _, _, key in reacting)]


def _values_of(instruction: Instruction) -> dict[tuple[str, str], Any]:
    records = instruction.records.items()
    return {(name, key): value for name, record in records for key, value in record.items()}


def _differing_keys(one: Instruction, other: Instruction) -> set[tuple[str, str]]:
    values, others = _values_of(one), _values_of(other)
    return {key for key in values.keys() | others if values.get(key) != others.get(key)}
