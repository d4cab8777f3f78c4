"""Runs first in each Python process that a test starts, and saves it a quarter of its start.

It sets the collector as panmesh's commands do, also for workers, scripts and earlier releases.
"""

import atexit
import gc

gc.set_threshold(*gc.get_threshold()[:2], 100)
atexit.register(gc.freeze)
