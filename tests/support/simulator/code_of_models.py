"""The promise that no state answers with other code than its model was made with."""

from collections import defaultdict

import numpy as np

from peer.errors import UserError
from peer.storage.state import StateDirectory
from tests.support.simulator.loop import PROCESS


class CodeOfModels:
    """Notes which code writes each checkpoint of a `world`, and asks the states with both codes."""

    def __init__(self, world):
        self._world = world
        self._made_with = defaultdict(set)  # by site and checkpoint, whether the code was mirrored
        self._writes = defaultdict(int)
        self._asked = {}
        for name in ("save", "keep_usable"):
            world.patch.setattr(StateDirectory, name, self._noting(getattr(StateDirectory, name)))

    def _noting(self, write):
        def noted(state, checkpoint):
            process = PROCESS.get()
            if checkpoint is not None and process.code is not None:
                name = process.host.name
                self._made_with[_key(name, checkpoint)].add(process.code.is_mirrored)
                self._writes[name] += 1
            return write(state, checkpoint)

        return noted

    def complaint_about(self, site):
        """Return what is wrong with the answers of a site's state, if that has changed."""
        version = site.process, self._writes[site.name]
        if self._asked.get(site) == version:
            return None
        self._asked[site] = version
        models = {own: _loaded(site, is_mirrored=own) for own in (False, True)}
        for is_mirrored, model in models.items():
            if model is None or is_mirrored in self._made_with[_key(site.name, model.checkpoint)]:
                continue
            right, x = models[not is_mirrored], site.samples.x
            if right is None or not np.allclose(model.scores(x), right.scores(x), atol=1e-5):
                return f"answers with other code than its model of round {model.checkpoint.t} has"
        return None


def _key(name, checkpoint):
    return name, checkpoint.t, checkpoint.model.tobytes()


def _loaded(site, *, is_mirrored):
    try:
        return site.load_model(code=site.code._replace(is_mirrored=is_mirrored))
    except UserError:
        return None
