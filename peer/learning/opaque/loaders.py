"""A site's loaders, as the user has given them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sized
from contextlib import suppress
from typing import Any, NamedTuple

from peer.base.names import printable, shown
from peer.base.sources import Sources, is_object
from peer.base.user_code import import_data_function, takes, user_code_errors
from peer.compute.lightning.datamodules import is_datamodule, loaders_in
from peer.data.sources.loader_forms import have_same_samples, seeded_for_data
from peer.errors import UserError
from peer.plan import Plan
from peer.wording import flag

IN_USE = "loaders in use"
"""The key in `Sources.scans` of what a device has kept of its loaders."""
_FORMS = "give (train, test) or (train, validation, test), as loaders or any other iterables"


class Loaders(NamedTuple):
    """What a step trains on, what chooses among networks, and what only tests them."""

    train: Any
    validation: Any = None
    test: Any = None

    def changed(self, **loaders: Any) -> Loaders:
        """Return these loaders with some others, and with their DataModule if they have one."""
        other = self._replace(**loaders)
        if isinstance(other, _OfDataModule):
            other.datamodule = datamodule_of(self)
        return other


class _OfDataModule(Loaders):
    """The loaders of a LightningDataModule, whose hooks a Trainer needs as well."""

    datamodule: Any = None


def datamodule_of(loaders: Loaders) -> Any:
    """Return the LightningDataModule that has made some loaders; None if none has."""
    return getattr(loaders, "datamodule", None)


def loaders_of(site: Any, name: str = "data") -> Loaders:
    """Return the loaders in what a user has given for a site. Raises UserError."""
    if is_datamodule(site):
        found = _OfDataModule(*loaders_in(site, name))
        found.datamodule = site
        return found
    if not isinstance(site, tuple | list) or len(site) not in (2, 3):
        raise UserError(f"{name}: panmesh cannot divide a {type(site).__name__} here", _FORMS)
    if _may_be_inputs_and_labels(site[0], site[1]):
        raise UserError(
            f"{name} has two arrays of one length, which may be (x, y) or (train, test)",
            "put them into loaders, and " + _FORMS,
        )
    loaders = Loaders(site[0], site[1] if len(site) == 3 else None, site[-1])
    for side, loader in loaders._asdict().items():
        if isinstance(loader, Iterator):
            raise UserError(
                f"{name}: the {side} loader is an iterator, which gives only one pass",
                "give a list, or an object whose __iter__ begins anew",
            )
    if loaders.validation is not None and have_same_samples(loaders.validation, loaders.test):
        raise UserError(
            f"{name}: the validation loader is the test loader, and no choice may see that",
            "give (train, test), or other samples to validate",
        )
    return loaders


def _may_be_inputs_and_labels(first: Any, second: Any) -> bool:
    are_arrays = hasattr(first, "__array__") and hasattr(second, "__array__")
    return are_arrays and length_of(first) == length_of(second)


def site_loaders(sources: Sources, plan: Plan, index: int) -> Loaders:
    """Return the loaders of peer `index`. Raises UserError.

    The data are those of one site, a dict or a list of all sites' data, or a function or its import
    path that returns either. A function of one argument gets the index.
    """
    if IN_USE in sources.scans:
        return sources.scans[IN_USE]  # type: ignore[no-any-return]
    data = _given(sources, index)
    if _lists_sites(data, plan):
        return loaders_once(sources, data[index], f"data[{index}]")
    if not isinstance(data, Mapping):
        return loaders_once(sources, data, "data")
    sites = {str(name).strip(): site for name, site in data.items()}
    names = plan.partition.names or [*sites]
    if len(sites) != plan.n or set(names) != sites.keys():
        raise UserError(
            f"data has the sites {shown([*sites])}, and the plan has others",
            "a device needs its own site's data, and a simulation those of all n peers",
        )
    return loaders_once(sources, sites[names[index]], f"data[{printable(names[index])!r}]")


def loaders_once(sources: Sources, site: Any, name: str) -> Loaders:
    """Return `loaders_of` a site of the sources. A DataModule is set up only once."""
    if not is_datamodule(site):
        return loaders_of(site, name)
    key = ("loaders of", id(site))
    if key not in sources.scans:
        sources.scans[key] = loaders_of(site, name)
    return sources.scans[key]  # type: ignore[no-any-return]


def check_all_sites(sources: Sources, plan: Plan) -> None:
    """Raise UserError unless the data have loaders for each peer, as a simulation needs them."""
    data = _given(sources, 0)
    if not (isinstance(data, Mapping) or _lists_sites(data, plan)) and data is _given(sources, 1):
        raise UserError(
            "data has one site's loaders, and panmesh cannot divide what only your code reads",
            "give a dict or a list of all sites' loaders, or a function of the peer's index",
        )


def _given(sources: Sources, index: int) -> Any:
    data = sources.data
    if data is None:
        raise UserError("the step needs loaders", "name them: " + flag("data", "MODULE:FUNCTION"))
    return _called(sources, index) if not is_object(data) or callable(data) else data


def _lists_sites(data: Any, plan: Plan) -> bool:
    has_all = isinstance(data, list) and len(data) == plan.n
    return has_all and (isinstance(data[0], tuple) or is_datamodule(data[0]))


def _called(sources: Sources, index: int) -> Any:
    """Return what the user's function gives. It is called once, since loading may take long."""
    function = sources.data
    if not is_object(function):
        _check_names_function(sources)
        function = import_data_function(function.replace("{index}", str(index)))
    arguments = () if takes(function, 0) else (index,)
    key = ("result of", str(sources.texts.data).replace("{index}", str(index)), *arguments)
    if key not in sources.scans:
        with user_code_errors("data: the function failed"), seeded_for_data(function, *arguments):
            sources.scans[key] = function(*arguments)
    return sources.scans[key]


def _check_names_function(sources: Sources) -> None:
    from peer.data.sources.registry import SOURCES, reader_of

    request = reader_of(sources)[1]
    if request.text.partition(":")[0] in SOURCES or request.options:
        raise UserError(
            "train and evaluate get your own loaders, so data can be no file, and takes no option",
            "name a function that returns (train, test): " + flag("data", "MODULE:FUNCTION"),
        )


def is_dataset(given: Any) -> bool:
    """Tell whether it is a Dataset of torch or of Hugging Face, whose items are single samples."""
    return any(kind.__name__ == "Dataset" for kind in type(given).__mro__)


def is_array(given: Any) -> bool:
    """Tell whether it is a tensor or an array of numpy, whose rows count as samples."""
    return any(kind.__name__ in ("Tensor", "ndarray") for kind in type(given).__mro__)


def is_keyed(given: Any) -> bool:
    """Tell whether it is a dict or a graph, whose length and items are those of its keys."""
    return hasattr(type(given), "keys")


def length_of(given: Any) -> int | None:
    """Return its length, or None. A DataLoader of a stream has `__len__`, and raises."""
    if isinstance(given, Sized):
        with suppress(TypeError, NotImplementedError):
            return len(given)
    return None
