"""The settings of a device: addresses, data, state, and all else that is not in the plan.

Each setting comes from the command line, else the environment (`PANMESH_` and its name in
capitals), else the file given by `--config`, else its default here. A start also takes the limits
that its state keeps: see `peer.runtime.owner.limits`.
"""

from peer.settings.peer_settings import PeerSettings

__all__ = ["PeerSettings"]
