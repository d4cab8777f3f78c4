"""`simulate sites`: one peer per site of the user's tables, beside what sites reach alone.

The command and `simulate_sites` both run `Experiment` in `experiment.py`. `Lines` in `lines.py` has
the plan of each method, and `chosen_by_sites` in `race.py` finds their optimiser and rate.
"""

PREPARING = "reading the data, and trying the model"
"""What the progress calls all that comes before the training."""
DEFAULT_METHODS = ("auto", "panm-loss", "panm-grad", "cfl", "fedavg")
