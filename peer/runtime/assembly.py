"""Puts tables and masked sums at the disposal of the rest, which imports neither.

This is the only file below the commands and views that names `peer.tables` and `peer.masking`.
Every program loads it, so each function imports its part only when it is called. Its return type
is the interface that the part implements.
"""

from __future__ import annotations

from peer.base.parts import offer

# A kind of data: it is read, summarised and encoded.


# Its inputs to predict, and what a model offers for them.


# Candidates of the blend.


# Services beside the rounds.


def offer_parts() -> None:
    """Let `peer.base.parts.part` find the parts above."""
    offer(
        {
            # A kind of data.
            # Its inputs to predict.
            # Candidates of the blend.
            # Services.
        }
    )
