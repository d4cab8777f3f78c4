"""How columns become the inputs of a model: what a site says of them, and how that is applied."""
