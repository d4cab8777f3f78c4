"""Runs the benchmark's app in Flower's own simulation, as a process of its own."""

from __future__ import annotations

from flwr.simulation import run_simulation

from simulations.experiments.bench.flower.app import CLIENTS, client, server

if __name__ == "__main__":
    # By its default of two cores for a client, Flower would leave half of the cores idle.
    resources = {"client_resources": {"num_cpus": 1, "num_gpus": 0}}
    run_simulation(server, client, CLIENTS, backend_config=resources)
