"""The tables of a plan, such as [matching] and [training], a file for each group."""
