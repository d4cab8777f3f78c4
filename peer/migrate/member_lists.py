"""The signed member lists of a federation with tickets, and the files that hold them.

A list's text cannot be rewritten, because the signature is over its bytes. So each list is
converted whenever it is read, after its signature is checked, and is known by what it lacks.

Up to release 0.4.0, a revoked device vanished from the list when another was given its place.
That cannot be undone, and becomes the list's property `complete_after`.
"""

from __future__ import annotations

import json
import tomllib
from typing import Any

Fields = dict[str, Any]


def converted(members: Fields) -> Fields:
    """Return the JSON of a member list in today's format."""
    if members.get("complete_after") is not None:
        return members
    # Release 0.4.0 listed no times. The serial is the millisecond of the list's last change.
    serial = members.get("serial", 0)
    last_change = serial / 1000
    devices = [{"changed": last_change} | device for device in members.get("devices", ())]
    is_changed_plan = tomllib.loads(members.get("plan", "")).get("generation", 1) > 1
    lineage = {"changed": last_change if is_changed_plan else 0.0}
    return members | {"devices": devices, "lineage": lineage, "complete_after": serial}


def converted_invitations(saved: Fields) -> Fields:
    """Return the JSON of a bootstrap node's invitations in today's format."""
    if saved.get("complete_after") is not None:
        return saved
    return saved | {"complete_after": saved.get("serial", 0)}


def converted_admission(admission: Fields) -> Fields:
    """Return the JSON of a device's admission in today's format.

    Release 0.4.0 also called a device revoked that a restored node had only forgotten. So beside
    a list of that age, only a revocation that the list shows is kept.
    """
    if not admission.get("is_revoked"):
        return admission
    if (statement := admission.get("board", {}).get("members")) is None:
        return admission
    members = json.loads(statement["text"])
    if members.get("complete_after") is not None:
        return admission
    revoked = [device["card"]["name"] for device in members["devices"] if device["revoked"]]
    return admission | {"is_revoked": admission["name"] in revoked}
