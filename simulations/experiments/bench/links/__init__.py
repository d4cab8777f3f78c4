"""Real processes on slow links: our devices beside Flower's server and clients.

`speed` compares the runs that `runs` makes. Each process has a network namespace, and `wires`
carries its packets. `workload` is the user's code of all runs, and `by_flower` hands it to Flower.
"""
