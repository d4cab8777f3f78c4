"""Write visits.csv, a made-up table with some of the usual faults."""

import numpy as np
import pandas as pd

rng = np.random.default_rng(0)
table = pd.DataFrame({"patient_id": np.arange(300) // 3})  # three visits of each patient
table["TempF"] = rng.normal(99.5, 1.5, 300).round(1)
table["pulse"] = rng.normal(80, 12, 300).round()
table["diagnosis"] = np.where(table["TempF"] + rng.normal(size=300) > 99.5, "ill", "healthy")
table["discharge"] = table["diagnosis"].map({"ill": "ward", "healthy": "home"})
table.loc[::20, "pulse"] = -999  # not measured
table.to_csv("visits.csv", sep=";", decimal=",", index=False)
