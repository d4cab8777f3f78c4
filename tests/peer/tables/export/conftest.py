"""The trained models that these tests share with those of all exports."""

from tests.peer.export.conftest import source

__all__ = ["source"]
