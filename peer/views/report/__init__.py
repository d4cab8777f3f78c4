"""The page of `peer report`: one file for the people of a site, which opens offline."""
