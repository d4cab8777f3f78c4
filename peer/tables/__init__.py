"""Everything that only tables need, from reading a file to the models from sums.

This room is loaded on use. A device with a module or a Flower app runs without it.

The code below knows only interfaces, and asks for their implementations by `part` in
`peer/base/parts.py`. They are `RawData` in `peer/data/loading/kinds.py`, `InputKind` in
`peer/export/inputs/kind.py`, `SiteCandidates` in `peer/learning/blend/weighing/site_candidates.py`,
and `Service` in `peer/rounds/live/service.py`. Flat vectors in memory count as a table for the
ensemble, and so do the folders of files for a pretrained model.

From `--data mine.csv` to a learner, `Preparation` in `peer/runtime/start/preparation.py` runs these
steps:

1. `read_data` in `peer/data/loading/loading.py` asks `parse_spec` in
   `peer/data/sources/registry.py` for the reader of this source.
2. That reader passes tables on to `RawTables` in `loading/kind.py`. For each file, `read_table` in
   `files/reading.py` recognises the format, and returns typed columns.
3. `TableData` in `loading/table_data.py` finds the labels, and summarises the columns. It has the
   rows split by `split_site` in `loading/split/sides.py`, and checked by `checks/check.py`.
4. `merge` in `peer/data/encoding/summary.py` makes one encoding of all peers' summaries: the scales
   and categories by which rows become inputs. `Agreement` in `peer/joining/agreement/protocol.py`
   exchanges them, unless the plan fixes the encoding. Under an adaptive plan, a summary also has
   what `tails_of` in `encoding/tails.py` finds. For its own models, a site also makes an
   `OwnEncoding` in `peer/data/encoding/own.py`.
5. `prepare` in `peer/learning/build.py` builds the learner.
"""
