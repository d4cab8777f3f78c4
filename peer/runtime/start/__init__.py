"""How a peer gets from its plan and its data to a learner, and what it checks on the way."""
