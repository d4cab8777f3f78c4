"""A Flower app as a peer's learner. `build` is the way in, and `arrays` needs no Flower.

`OpenApp` in `build.py` makes the learner, `DryApp` in `dry_app.py` runs the ServerApp, and
`private_names.py` has what flwr does not export.
"""
