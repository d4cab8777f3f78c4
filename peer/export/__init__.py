"""A learned model in use: loaded, exported to a file, and asked for predictions.

`load_model` in `model.py` opens a model, and `LearnedModel` in `learned.py` is what it offers.
`code_check.py` notices changed code, by the `Probes` in `peer/base/code_probe.py`.
"""

from peer.export.model import FORMATS, LearnedModel, export_model, load_model, predict_file

__all__ = ["FORMATS", "LearnedModel", "export_model", "load_model", "predict_file"]
