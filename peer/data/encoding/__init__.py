"""The federation's one encoding: how columns become the inputs of a model.

Each peer describes its training rows (`summarising`) in a `Summary`. `summary.merge` makes one
`peer.plan.tables.data.Encoding` of all summaries, and `inputs` applies it, in training, prediction
and exports alike. Under an adaptive plan, a summary also has `votes` on the columns' `tails`.
"""
