"""A learned model in use: loaded, exported to a file, and asked for predictions."""

from peer.export.model import FORMATS, LearnedModel, export_model, load_model, predict_file

__all__ = ["FORMATS", "LearnedModel", "export_model", "load_model", "predict_file"]
