"""Finds out whether panmesh's guess of the measure serves a user's step, before data are read.

A module trains without a measure only on evidence: panmesh fails where the user's step does not.
Every other fault is left to the reading, which says what is wrong, and waits where a device should.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from peer.base.sources import Sources, is_object
from peer.base.user_code import user_code_errors
from peer.compute.device import find_device
from peer.compute.dry_step import Seen, begin_step, left_as_it_is
from peer.compute.factories import instantiate, load_factory, takes_no_shape
from peer.compute.frozen_base import placed
from peer.compute.seeding import generators_left, seeded
from peer.data.sources.functions import read_import
from peer.data.sources.guess import Guess, guess_for, sites_of
from peer.data.sources.objects import Form, form_of
from peer.data.sources.registry import reader_of
from peer.data.sources.spec import Request
from peer.errors import UserError
from peer.learning.opaque.loaders import Loaders, loaders_of
from peer.plan.catalog import CUSTOM


def guess_of(sources: Sources, device: str = "cpu") -> Guess | None:
    """Return the guess for the sources' step, or else for their module's `training_step`.

    Returns None unless every site has (train, test) or (train, validation, test) that can be read.
    """
    with suppress(UserError):
        request, sites = _loaders_in(sources, device)
        return _guess(request, sites)
    return None


def is_certain(sources: Sources, device: str = "cpu") -> bool:
    """Tell whether the user's training is shown to be about what panmesh would score."""
    guess = guess_of(sources, device)
    return guess is not None and not guess.doubt


def why_opaque(sources: Sources, device: str = "cpu") -> str:
    """Return why only the user's step can use the module and the loaders; nothing if panmesh can,
    too, or if the step cannot either."""
    with suppress(UserError):
        # Whoever names a task or a label means the guess, and should hear why that fails.
        if sources.task is not None or "#" in str(sources.texts.data):
            return ""
        if not takes_no_shape(sources.model):
            return ""
        request, sites = _loaders_in(sources, device)
        guess = _guess(request, sites)
        if not guess.is_usable:
            _try_step(sources, next(iter(sites.values())).train, device)
            return guess.doubt
    return ""


def _loaders_in(sources: Sources, device: str) -> tuple[Request, dict[str, Loaders]]:
    """Return a request for the sources, and each site's loaders. Raises UserError."""
    request, sites = given_sites(sources, device)
    return request, {name: loaders_of(site) for name, site in sites.items()}


def given_sites(sources: Sources, device: str) -> tuple[Request, Mapping[str, Any]]:
    """Return a request for the sources, and what each site has. Raises UserError for data that
    cannot be loaders."""
    read, request = reader_of(sources)
    if not (is_object(sources.data) or read is read_import):
        raise UserError("these data are files")
    request = replace(request, model=CUSTOM, as_written=True, device=device)
    sites = sites_of(request)
    if not sites or any(form_of(site) not in (Form.LOADERS, None) for site in sites.values()):
        raise UserError("these data are no loaders")
    return request, sites


def _guess(request: Request, sites: Mapping[str, Loaders]) -> Guess:
    """Raises UserError for loaders that fail in a plain loop, too."""
    pairs = {name: (site.train, site.test) for name, site in sites.items()}
    with suppress(UserError):
        return guess_for(pairs, request)
    for pair in pairs.values():
        for loader in pair:
            _try_pass(loader)
    try:
        return guess_for(pairs, request)  # the fault may have passed
    except UserError as error:
        return Guess(f"panmesh cannot take the batches apart ({error.message})", is_usable=False)


def _try_pass(loader: Any) -> None:
    with seeded(0), generators_left(loader), user_code_errors("the loader failed"):
        if not sum(1 for _ in loader):
            raise UserError("the loader is empty")


def _try_step(sources: Sources, loader: Any, device: str) -> None:
    """Raise UserError if the step fails on its own loader before its first `backward`."""
    module = instantiate(load_factory(sources.model), (), 0, 0)
    with user_code_errors("the training step failed"), generators_left(loader):
        module = placed(module, find_device(device)).eval()
        with left_as_it_is(module):
            begin_step(module, sources.load_step(), loader, Seen(), trains=True)
