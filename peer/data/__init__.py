"""Everything between a person's files and a `Dataset`.

`loading.loading.read_data` turns a spec, a short text, into data; `sources.registry.SOURCES` lists
the sources. One reader serves training and prediction.
"""
