"""The passes of a small `nn.Sequential` in numpy."""
