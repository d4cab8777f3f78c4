"""From tables to a `Dataset`: labels, sites and their splits, and the encoded rows."""
