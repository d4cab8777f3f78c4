"""Files of tensors, written part by part, against the library that defines their format."""

from __future__ import annotations

import json

import numpy as np
import pytest
from safetensors.numpy import load, save

from peer.base.files.tensor_file import tensor_file

TENSORS = {
    "weight": np.arange(6, dtype=np.float32).reshape(2, 3),
    "scale": np.float32(7) * np.ones((), np.float32),
    "none": np.empty((0, 4), np.float32),
    "größe": np.array([np.nan, np.inf, -0.0], np.float32),
    "kept": np.array([True, False, True]),
    "batches": np.array(7, np.int64),
    "order": np.arange(3, dtype=np.uint16),
    "bytes": np.arange(-3, 4, dtype=np.int8),
    "double": np.arange(3, dtype=np.float64),
}


@pytest.mark.parametrize("metadata", [None, {}, {"meta": '{"a":"ü"}', "sha256": "0" * 64}])
def test_the_library_reads_what_is_written(metadata: dict[str, str] | None) -> None:
    content = b"".join(tensor_file(TENSORS, metadata))
    read = load(content)
    assert read.keys() == TENSORS.keys()
    for name, tensor in TENSORS.items():
        assert (read[name].shape, read[name].dtype) == (tensor.shape, tensor.dtype)
        assert read[name].tobytes() == tensor.tobytes()
    length = int.from_bytes(content[:8], "little")
    assert length % 8 == 0
    assert json.loads(content[8 : 8 + length]).get("__metadata__") == metadata


def test_one_tensor_is_the_library_s_own_file() -> None:
    tensor = {"values": np.linspace(0, 1, 7, dtype=np.float32)}
    assert b"".join(tensor_file(tensor)) == save(tensor)


def test_an_array_that_is_not_contiguous_is_written_in_order() -> None:
    turned = np.arange(6, dtype=np.float32).reshape(2, 3).T
    np.testing.assert_array_equal(load(b"".join(tensor_file({"w": turned})))["w"], turned)


def test_large_tensors_are_not_copied() -> None:
    tensor = np.zeros(1000, np.float32)
    _, part = tensor_file({"w": tensor})
    assert np.shares_memory(np.frombuffer(part, np.float32), tensor)
