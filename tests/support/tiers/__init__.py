"""Which tests run when: the quick ones, the long ones, and the slow ones.

The choice goes by `durations.json`, which `pytest --record-durations` renews for the tests that it
runs. A test that is not listed there counts as quick, unless it has a mark.
"""
