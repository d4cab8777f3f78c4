import networkx as nx
import numpy as np

from panmesh import Algorithm, method, simulate_topology


@method("half-momentum")
class HalfMomentum(Algorithm):
    """Averages models that travel as float16, and adds a part of its last move."""

    beta = 0.5

    def start(self, now):
        self.move = np.zeros_like(now.model)

    def send(self, now):
        return {j: {"x": now.trained.astype(np.float16)} for j in now.receivers}

    def mix(self, now, received):
        mean = now.average(now.trained, {j: message["x"] for j, message in received.items()})
        model = mean + self.beta * self.move
        self.move = model - now.model
        return model


if __name__ == "__main__":
    methods = ["dpsgd", "half-momentum"]
    print(simulate_topology(nx.cycle_graph(6), {"rounds": 10}, methods=methods))
