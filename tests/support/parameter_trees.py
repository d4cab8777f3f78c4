"""What tests read from the parameter tree of CFL."""


def leaves_of(tree):
    """Return the numbers of the leaves, in order."""
    return [v for v, node in enumerate(tree.nodes) if node.children is None]


def members_at(tree, v):
    """Return the peers whose place is node v, sorted."""
    return sorted(peer for peer, place in tree.places.items() if place == v)
