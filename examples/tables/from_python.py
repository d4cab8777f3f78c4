import pandas as pd

import panmesh

frame = pd.read_csv("ames.csv")
result = panmesh.simulate_sites(frame, label="price", site="Neighborhood", methods=["auto"])
print(result)
