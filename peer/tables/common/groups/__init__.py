"""Groups of sites, found and fitted from nothing but masked sums.

`search` divides the members by the `bipartition` of their `gradients`, which are taken on a
`basis`. Members state their `choices` openly, and `fit` gives each group its models.
docs/reference/methods.md has the answers and the limits, under "Groups of sites".
"""
