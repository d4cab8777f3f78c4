"""A stacked population that starts and ends its own engine."""

from simulations.engine.pool import Engine
from simulations.populations.stacked import StackedPopulation, poisoned_holdings


class Laboratory(StackedPopulation):
    """Use it in a `with`. The `options` are those of `Engine`; a given engine stays open."""

    def __init__(self, plan, method, *, engine=None, exact=False, threat=None, **options):
        self._owns_engine = engine is None
        if self._owns_engine:
            engine = Engine(plan, exact=exact, holdings=poisoned_holdings(plan, threat), **options)
        super().__init__(plan, method, engine=engine, exact=exact, threat=threat)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self._owns_engine:
            self.engine.close()
