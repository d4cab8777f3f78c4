"""Running a plan into a run directory: in a population or by real processes, once or many times.

May import engine and populations.

`StudyFolder` in `reuse.py` decides when a finished run is reused, and `run_jobs` in `runner.py`
makes the others.
"""
