"""The loaders of a site whose data are a LightningDataModule."""

from __future__ import annotations

from typing import Any

from peer.base.logs import warn_once
from peer.base.user_code import user_code_errors
from peer.compute.lightning.library import lent, library_of, quiet
from peer.errors import UserError


def is_datamodule(given: object) -> bool:
    """Tell whether it is a LightningDataModule."""
    return library_of(given, "LightningDataModule") is not None


def loaders_in(datamodule: Any, name: str) -> tuple[Any, Any, Any]:
    """Prepare a DataModule, and return its loaders that train, validate (or None) and test.

    No samples both choose and test: where it holds out only one set, that set tests. `name` is for
    messages. Raises UserError.
    """
    # Every device imports this file, and one with a Flower app may need no torch.
    from peer.compute.lightning.trainers import plain_trainer
    from peer.compute.seeding import seeded

    library = library_of(datamodule, "LightningDataModule")

    def loaders(stage: str, *hooks: str) -> list[Any]:
        is_given = library.utilities.model_helpers.is_overridden
        if not any(is_given(hook, datamodule) for hook in hooks):
            return [None] * len(hooks)
        with seeded(0):  # a random split must be the same for each stage, and after a restart
            datamodule.setup(stage)
            return [getattr(datamodule, h)() if is_given(h, datamodule) else None for h in hooks]

    with (
        user_code_errors(f"{name}: the DataModule failed"),
        quiet(),
        lent(datamodule, trainer=plain_trainer(library)),
    ):
        with seeded(0):
            datamodule.prepare_data()
        train, validation = loaders("fit", "train_dataloader", "val_dataloader")
        (test,) = loaders("test", "test_dataloader")
    if train is None or (validation is None and test is None):
        raise UserError(
            f"{name}: the DataModule needs samples to train on, and others to test",
            "give it train_dataloader, and val_dataloader or test_dataloader",
        )
    if test is None or _overlap(validation, test):
        warn_once(
            "the DataModule has no test samples beside those of val_dataloader, so these only "
            "test, and choose nothing; to let them choose, give test_dataloader other samples"
        )
        return train, None, validation
    return train, validation, test


def _overlap(first: Any, second: Any) -> bool:
    """Tell whether two loaders have one Dataset, which their samplers do not divide."""
    if getattr(first, "dataset", first) is not getattr(second, "dataset", second):
        return False
    samplers: list[Any] = [getattr(loader, "sampler", None) for loader in (first, second)]
    ours, theirs = (getattr(sampler, "indices", sampler) for sampler in samplers)
    if not (hasattr(ours, "__getitem__") and hasattr(theirs, "__getitem__")):
        return True
    return not set(map(int, ours)).isdisjoint(map(int, theirs))
