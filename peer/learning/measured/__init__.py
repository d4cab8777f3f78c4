"""The user's `evaluate(module, loader)` as the measure that decides.

`Measured` scores any learner's networks by it, and gives matchers their losses.
"""
