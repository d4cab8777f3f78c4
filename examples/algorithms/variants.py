from momentum import HalfMomentum

from panmesh import method

for beta in (0.0, 0.9):
    method(f"momentum-{beta}")(type("Variant", (HalfMomentum,), {"beta": beta}))
