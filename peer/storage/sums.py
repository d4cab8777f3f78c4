"""What a state keeps of the fits from sums, which end between its checkpoints.

The other members have the same, so the device can go on without a damaged file.
"""

from __future__ import annotations

from typing import Final

HELD: Final = "sums-common.safetensors"
"""The newest common models, under `common/`. A checkpoint may still have earlier ones."""
PAID: Final = "sums-paid.safetensors"
"""The totals of a private fit that is running."""
