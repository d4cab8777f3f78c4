"""Write the samples of a site to a file, as a device would collect them."""

import argparse

import numpy as np
import torch

from net import loaders

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("file", help="such as north.npz")
parser.add_argument("--site", type=int, default=0, help="from 0 to 7")
parser.add_argument("--classes", type=int, default=10, help="keep only the labels below this")
arguments = parser.parse_args()

batches = [batch for loader in loaders(arguments.site) for batch in loader]
x = torch.cat([images for images, _ in batches]).numpy()
y = torch.cat([labels for _, labels in batches]).numpy()
kept = y < arguments.classes
np.savez(arguments.file, x=x[kept], y=y[kept])
