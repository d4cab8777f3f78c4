"""Our own methods, `auto` and `kith`.

`auto` finds groups in this order:

1. `Conference` in `conference.py` says what a peer tells and whom it hears.
2. `by_class_means` in `division.py` divides the sites by their profiles, which `ClassMeans` in
   `class_means.py` puts on one scale. Without profiles, `by_updates` in `division.py` does.
3. `Harm` in `harm.py` measures at each site what a border is worth, and `Borders` in `borders.py`
   adds these findings up.
4. `GatedPanm` in `gated_panm.py` pulls the networks, and has the peer's own search.
"""
