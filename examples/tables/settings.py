import pandas as pd

import panmesh

methods = {
    "auto": {},
    "short": {"method": "auto", "rounds": 10},
    "gentle": {"method": "auto", "training.lr": 0.001},
}
frame = pd.read_csv("ames.csv")
result = panmesh.simulate_sites(frame, label="price", site="Neighborhood", methods=methods)
print(result.recommended)
