"""The kinds of a user's code. They are told apart here, and the rest calls their interface.

`decision.with_measure` finds out once, by trying the code, whose measure counts. `kind.kind_of`
then returns the `Kind`, which checks a plan and builds the learners.
"""
