import networkx as nx

import panmesh

result = panmesh.simulate_topology(
    nx.cycle_graph("abcdef"),
    {"method": "dpsgd", "rounds": 10},
    links={"latency": 0.05, "bandwidth": 20},  # seconds, and Mbit/s
    churn=0.05,  # in each round, a twentieth of the peers go away for a while
    events=[
        {"round": 5, "do": "remove-edge", "edge": ("a", "b")},
        {"round": 7, "do": "kill", "peers": ["d"]},  # a crash
    ],
)
print(result.summary[0]["virtual_s"])
