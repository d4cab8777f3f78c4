"""What a state knows of its module beside the checkpoints. A peer can do without each of these
files, so a damaged one counts as none."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from peer.base.code_probe import CodeProbe
from peer.base.files.atomic import storing
from peer.base.files.checksummed import Checksummed
from peer.errors import StateError
from peer.learning.learner import Manifest

INITIAL: Final = "initial.safetensors"
"""The last digits of the federation's w_0, if this machine computes others."""
CARRIED: Final = "carried.safetensors"
"""The network from before a change of the plan, of which round 1 takes what fits."""
LAYOUT: Final = "layout.json"
"""The names and shapes of the checkpoints' tensors, which new module code no longer tells."""
CODE_AT_UPGRADE: Final = "code-at-upgrade.json"


class Layout(Checksummed):
    """The name of the `module` that a state learns, the `manifest` of its checkpoints, and the
    probe of the `code` that it last took part with."""

    module: str
    manifest: Manifest
    code: CodeProbe | None = None

    @classmethod
    def stored(cls, state: Path) -> Layout | None:
        """Return that of a state, if it has a whole one."""
        try:
            return cls.load(state / LAYOUT)
        except (FileNotFoundError, StateError):
            return None

    def keep(self, state: Path) -> None:
        """Store it, if it is new. Raises StateError."""
        with storing(state / LAYOUT):
            if self.stored(state) != self:
                self.write(state / LAYOUT)


class CodeAtUpgrade(Checksummed):
    """The `probe` of the code that a state had when its checkpoints began to keep probes."""

    probe: CodeProbe

    @classmethod
    def around(cls, folder: Path) -> CodeProbe | None:
        """Return that of a state, or of the state that keeps a model in a numbered `folder`."""
        state = folder.parent.parent if folder.name.isdecimal() else folder
        for own in (folder, state):
            with suppress(FileNotFoundError, StateError):
                return cls.load(own / CODE_AT_UPGRADE).probe
        return None

    def keep_first(self, state: Path) -> None:
        """Store it, unless the state has one. Raises StateError."""
        with storing(state / CODE_AT_UPGRADE):
            if not (state / CODE_AT_UPGRADE).exists():
                self.write(state / CODE_AT_UPGRADE)
