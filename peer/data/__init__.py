"""Everything between a person's files and a `Dataset`.

`loading.loading.read_data` turns a spec, a short text, into data; `sources.registry.SOURCES` lists
the sources, and `loading.kinds` says what each kind of data must answer.
"""
