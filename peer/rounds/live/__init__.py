"""The live drivers of a round: among peers by gossip, or led by a coordinator."""
