"""CFL (F. Sattler, K.-R. Müller, W. Samek, 2019). Read `server`, and then `split`.

`bipartition` finds the cut that `split` judges, and `tree` remembers the splits.
"""
