"""The three tiers of tests: `quick` for `make test`, `ci` for every commit, and `release`.

A mark names a test's tier. A test without one is quick or in CI by its seconds in `durations.json`.
"""
