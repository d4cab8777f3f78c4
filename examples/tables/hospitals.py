"""Write made-up tables of four hospitals. The argument `troponin` adds that column."""

import sys

import numpy as np
import pandas as pd

for seed, name in enumerate(["north", "east", "south", "west"]):
    rng = np.random.default_rng(seed)
    values = rng.normal([60, 37.5, 80, 20], [12, 0.8, 12, 5], (205, 4)).round(1)
    age, temp, pulse, troponin = values.T
    risk = (age - 60) / 12 + (temp - 37.5) / 0.6 + (pulse - 80) / 20 + (troponin - 20) / 5
    table = pd.DataFrame({"id": range(205), "age": age, "temp": temp, "pulse": pulse})
    table["diagnosis"] = np.where(risk + rng.normal(size=205) > 0, "ill", "healthy")
    if "troponin" in sys.argv:
        table["troponin"] = troponin
    if name == "west":
        table["temp"] = (temp * 1.8 + 32).round(1)
        table = table.rename(columns={"diagnosis": "outcome"})
        table = table.replace({"ill": "sick", "healthy": "well"})
    table[:200].to_csv(f"{name}.csv", index=False)
    table[200:].to_csv(f"{name}-new.csv", index=False)
