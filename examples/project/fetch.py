"""fetch.py SITE FILE stands for whatever brings a site's data to its pod."""

import sys

import numpy as np
from patches import samples

np.savez(sys.argv[2], **samples(int(sys.argv[1])))
