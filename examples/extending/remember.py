from panmesh import BaseMatcher, Evidence, check_keys, draw, method, most_similar


@method("remember")
class Remember(BaseMatcher):
    """Hears from l random peers a round, and averages with the k most similar it has met so far."""

    evidence = Evidence.GRADIENT

    def __init__(self, settings):
        super().__init__(settings)
        self._met = {}  # peer -> similarity when it was last heard from

    def hear(self, now):
        return draw(now.known, self._settings.l, now.rng)

    def choose(self, now):
        self._met.update(now.similarities)
        present = {j: s for j, s in self._met.items() if j in now.known}
        return most_similar(present, self._settings.k)

    @property
    def bag(self):
        return frozenset(most_similar(self._met, self._settings.k))

    def state(self):
        return {"met": [[j, s] for j, s in sorted(self._met.items())]}

    def restore(self, state):
        check_keys(state, "met")
        self._met = {int(j): float(s) for j, s in state["met"]}
