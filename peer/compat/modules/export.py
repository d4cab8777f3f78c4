"""`peer.export` of release f270cb2."""

from peer.storage.export import FORMATS, LearnedModel, export_model, load_model, predict_file

__all__ = ["FORMATS", "LearnedModel", "export_model", "load_model", "predict_file"]
