"""The three tiers of tests: `quick` for `make test`, `ci` for every commit, and `release`.

A mark names a test's tier. A test without one is quick or in CI by its seconds in `durations.json`.

The closest mark wins. The seconds include the fixtures that a test shares. Each folder's shortest
test is quick, and so is a parametrised test's shortest case if it takes up to 0.3 s.
`pytest.mark.ci("auto", "cfl")` keeps the cases with these ids in CI, and leaves the others to
`release`; an id that no case has is an error.

To measure a changed test again, delete its line in `durations.json`, and run `make record`. To
renew the whole record, copy `build/durations.json` over it after a green `.ci/run`.
"""
