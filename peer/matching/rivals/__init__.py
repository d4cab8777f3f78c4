"""Baselines and the methods of other papers, to compare with. Pure, as all of `peer.matching`."""
