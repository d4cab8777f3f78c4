"""The memory that an engine's processes share."""

import gc

import psutil

from simulations.engine.shares import Arena, lay_out


def test_the_memory_lasts_as_long_as_an_array_of_it_and_no_longer():
    gc.collect()
    open_files = psutil.Process().num_fds()
    arenas = [Arena(lay_out({"models": ((3,), "float32")})) for _ in range(20)]
    models = arenas[0]["models"]
    models[:] = 2
    del arenas
    assert models.tolist() == [2, 2, 2]
    del models
    assert psutil.Process().num_fds() <= open_files
