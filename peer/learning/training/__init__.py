"""Local training: tasks, the order of batches, privacy, and one learner for each library."""
