"""The data that a program gives to a call: those of one site, or of several by name."""

from __future__ import annotations

import os
from collections.abc import Mapping
from enum import Enum
from typing import Any

import numpy as np

from peer.base.files.user_files import user_path
from peer.base.names import printable
from peer.base.sources import is_object
from peer.base.user_code import HELD, check_importable, user_code_errors
from peer.data.dataset.dataset import Dataset, Samples, SampleSites
from peer.data.sources.arrays import from_arrays
from peer.data.sources.functions import (
    as_arrays,
    called,
    for_other_model,
    for_own_module,
    from_result,
    is_named,
)
from peer.data.sources.growth import note_glance
from peer.data.sources.loader_forms import loaders_in
from peer.data.sources.spec import Request
from peer.data.sources.tabular import Tabular, is_frame
from peer.errors import UserError

IMAGE_OPTIONS = ("size", "colour")
_FORMS = (
    "give a data frame, a DataLoader, a folder of images, a pair (train, test) of these, "
    "loaders (train, validation, test), or arrays (x, y)"
)


class Form(Enum):
    """What the data of a site consist of."""

    FRAMES = "frames"
    FRAMES_AND_LABELS = "frames and labels"
    LOADERS = "loaders"
    ARRAYS = "arrays"
    FOLDERS = "folders of images"


def sites_in(data: Any) -> dict[str, Any] | None:
    """Return the data of each site by name; None unless they come so. Raises UserError."""
    if not isinstance(data, Mapping):
        return None
    if is_frame(data) and not any(map(form_of, data.values())):  # a dict of columns
        return None
    sites = {_site_name(key): site for key, site in data.items()}
    if not sites:
        raise UserError("data has no site")
    if len(sites) < len(data) or "" in sites:
        raise UserError("data: the names of the sites must differ, and none may be empty")
    return sites


def _site_name(key: Any) -> str:
    """The groups of polars, and those of several columns in pandas, have tuples as keys."""
    return " ".join(map(str, key if isinstance(key, tuple) else [key])).strip()


def form_of(site: Any) -> Form | None:
    """Return the form of one site's data; None if they have none of these. Raises UserError."""
    if loaders_in(site):
        return Form.LOADERS
    parts = _parts(site)
    if len(parts) in (1, 2) and all(isinstance(part, str | os.PathLike) for part in parts):
        return Form.FOLDERS
    # A second frame of one column holds the labels.
    if len(parts) in (1, 2) and all(map(is_frame, parts)):
        width = getattr(parts[-1], "shape", (0, 0))[1]
        if len(parts) == 1 or width != 1:
            return Form.FRAMES
    if len(parts) not in (2, 4):
        return None
    if all(map(is_named, parts[::2])):
        return Form.FRAMES_AND_LABELS
    return Form.ARRAYS if all(getattr(x, "ndim", 0) for x in parts[::2]) else None


def has_folders(data: Any) -> bool:
    """Tell whether data are sites with folders of images."""
    return any(form_of(site) is Form.FOLDERS for site in (sites_in(data) or {}).values())


def _parts(site: Any) -> tuple[Any, ...]:
    return loaders_in(site) or (tuple(site) if isinstance(site, tuple | list) else (site,))


def read_object(request: Request) -> Samples | Tabular:
    """Read the object among the request's sources. Raises UserError."""
    data = request.sources.data
    if not is_object(data):
        check_importable(HELD, "data")
    if callable(data):
        data = called(data, request, "data: the function failed")
    note_glance(request.sources, data)
    sites = sites_in(data)
    if sites is None and isinstance(data, Dataset):
        return from_result(data, request)
    form = common_form(data)
    parts = {name: _parts(site) for name, site in (sites or {request.text: data}).items()}
    if form is Form.FOLDERS:
        from peer.data.sources.images import read_image_sites

        folders = {name: tuple(map(user_path, site)) for name, site in parts.items()}
        samples = read_image_sites(folders, request)
        return samples if sites else samples._replace(sites=None)
    for key in IMAGE_OPTIONS:
        if key in request.options:
            raise UserError(f"{key} is for folders of images", "leave it out")
    if form in (Form.FRAMES, Form.FRAMES_AND_LABELS):
        return Tabular("sites" if form is Form.FRAMES else "labelled sites", parts)
    if sites is None:
        return from_result(_parts(data) if form is Form.ARRAYS else data, request)
    return (_loaders if form is Form.LOADERS else _arrays)(parts, request)


def common_form(data: Any) -> Form:
    """Return the form that all sites of the data have. Raises UserError if there is none."""
    sites = sites_in(data)
    named = {f"data[{printable(name)!r}]": site for name, site in (sites or {}).items()}
    forms: dict[tuple[Form, int], str] = {}
    for name, site in (named or {"data": data}).items():
        if (form := form_of(site)) is None:
            raise UserError(f"{name}: this {type(site).__name__} cannot be read", _FORMS)
        forms.setdefault((form, len(_parts(site))), name)
    if len(forms) > 1:
        first, second, *_ = forms.values()
        raise UserError(
            f"{first} and {second} come in different forms",
            "give all sites the same kind of data, and test data to all or to none",
        )
    return next(iter(forms))[0]


def _loaders(sites: Mapping[str, tuple[Any, ...]], request: Request) -> Samples:
    """Return the samples of each site's loaders or Datasets."""
    if request.as_written:
        return for_own_module(sites, request)
    from peer.data.sources.torch_data.reader import read_torch_sites

    return read_torch_sites({name: for_other_model(site) for name, site in sites.items()}, request)


def _arrays(sites: Mapping[str, tuple[Any, ...]], request: Request) -> Samples:
    """Return the samples of (x, y) or (x_train, y_train, x_test, y_test) for each site."""
    arrays = [as_arrays(parts, f"site {printable(name)!r}") for name, parts in sites.items()]
    for name, site in zip(sites, arrays, strict=True):
        for x, y in zip(site[::2], site[1::2], strict=True):
            if y.shape[:1] != (len(x),) or not len(x):
                raise UserError(
                    f"data[{printable(name)!r}] has {len(x)} inputs, and labels of shape {y.shape}"
                )
    if request.as_written:
        return for_own_module(dict(zip(sites, arrays, strict=True)), request)
    if len({site[0].dtype == np.uint8 for site in arrays}) > 1:
        raise UserError("data: only some sites have bytes, which are scaled", "give one type")
    by_part = list(zip(*arrays, strict=True))
    with user_code_errors("data: the sites' arrays differ in shape"):
        whole = tuple(np.concatenate(part) for part in by_part)
    owners = [np.repeat(np.arange(len(sites)), [*map(len, x)]) for x in by_part[::2]]
    samples = from_arrays(whole, request.text, request)
    return samples._replace(sites=SampleSites(tuple(sites), *owners))
