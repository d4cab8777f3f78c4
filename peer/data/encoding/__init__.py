"""The federation's one encoding: how columns become the inputs of a model.

Each peer describes its training rows in a `Summary`. `summary.merge` makes one
`peer.plan.tables.data.Encoding` of all summaries, and its `layout` makes the inputs, in training,
prediction and exports alike. Under an adaptive plan, a summary also has `votes` on long tails.
"""
