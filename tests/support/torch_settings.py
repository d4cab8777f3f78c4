"""What a user's program may have set in torch before it calls panmesh."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import torch


@contextmanager
def _float64() -> Iterator[None]:
    torch.set_default_dtype(torch.float64)
    try:
        yield
    finally:
        torch.set_default_dtype(torch.float32)


SETTINGS = {
    "float64": _float64,
    "default device": lambda: torch.device("cuda"),
    "inference mode": torch.inference_mode,
    "no_grad": torch.no_grad,
    "autocast": lambda: torch.autocast("cpu"),
    "autocast on the GPU": lambda: torch.autocast("cuda"),
}


def current_settings() -> tuple[object, ...]:
    new = torch.ones(1)
    casts = [torch.is_autocast_enabled(kind) for kind in ("cpu", "cuda")]
    return new.dtype, new.device, new.is_inference(), torch.is_grad_enabled(), casts


@contextmanager
def all_settings() -> Iterator[None]:
    """Run a block under all `SETTINGS`, and check that it leaves them as they were."""
    with ExitStack() as stack:
        for setting in SETTINGS.values():
            stack.enter_context(setting())
        before = current_settings()
        yield
        assert current_settings() == before
