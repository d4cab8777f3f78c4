"""The user's `evaluate(module, loader)` as the measure that decides.

`Measured` scores any learner's networks by it, and gives matchers their losses. `Choosing` takes
the place of the blend: it trains the model alone, chooses one network, and makes the verdict.
"""
