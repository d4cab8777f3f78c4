"""Methods of other papers, one module each, to compare with. Pure, as all of `peer.matching`."""
