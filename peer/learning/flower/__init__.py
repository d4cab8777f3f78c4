"""A Flower app as a peer's learner. `build` is the way in, and `arrays` needs no Flower."""
