"""Tells before any reading what panmesh can measure of a module that the user's code trains."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from peer.base.user_code import import_data_function
from peer.data.sources.functions import called
from peer.data.sources.objects import Form, common_form
from peer.data.sources.own_module.probing import Probe
from peer.data.sources.own_module.reader import scans_of
from peer.data.sources.own_module.trial_runs import TrialRuns
from peer.data.sources.spec import Request
from peer.errors import UserError


class Guess(NamedTuple):
    """`doubt` says why the guess of the measure is not certain, and is empty if it is.

    Unless it `is_usable`, panmesh cannot even call the module, or cannot divide its samples.
    """

    doubt: str
    is_usable: bool = True


def sites_of(request: Request) -> Mapping[str, Any]:
    """Return what the user has given for each site by name. Raises UserError.

    The name of the only site is empty. The reading gets what a function has returned here.
    """
    data = request.sources.data
    if isinstance(data, str):
        data = import_data_function(request.argument.replace("{index}", "0"))
    if callable(data):
        data = called(data, request, "data: the function failed")
    if isinstance(data, Mapping):
        return {str(name).strip(): site for name, site in data.items()}
    return {"": data}


def guess_for(sites: Mapping[str, Sequence[Any]], request: Request) -> Guess:
    """Return the guess for each site's (train, test). The scans are kept for the reading.

    Raises UserError if these are no loaders whose samples panmesh can read.
    """
    if common_form(sites.get("", sites)) is not Form.LOADERS:
        raise UserError("these are no loaders of samples")
    scans = scans_of(sites, request)
    if any(len(scan.numbers) == 1 for scan in scans if not scan.is_test):
        return Guess("a training loader has a single sample", is_usable=False)
    request = replace(request, infers_task=True, targets="number")
    probe = Probe(scans, TrialRuns(scans, request), request)
    try:
        doubt = probe.run().calling.doubt
    except UserError as error:
        return _unusable(error.message)
    if doubt and probe.call_failure:
        return _unusable(probe.call_failure)
    return Guess(doubt)


def _unusable(failure: str) -> Guess:
    return Guess(f"it finds no way to call and score the module ({failure})", is_usable=False)
