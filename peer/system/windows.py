"""The calls of Windows that Python lacks, by pywin32. Only Windows can import this file."""

from __future__ import annotations

import errno
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any, Final

import ntsecuritycon
import pywintypes
import win32api
import win32con
import win32file
import win32security

assert sys.platform == "win32"  # for mypy

_LIKE_ROOT: Final = ("S-1-5-18", "S-1-5-32-544")
"""The system and the administrators, who can take any file anyway."""
_THE_OWNER: Final = ("S-1-3-0", "S-1-3-4")
"""CREATOR OWNER and OWNER RIGHTS."""
_USING: Final = (
    ntsecuritycon.FILE_READ_DATA
    | ntsecuritycon.FILE_WRITE_DATA
    | ntsecuritycon.FILE_APPEND_DATA
    | ntsecuritycon.WRITE_DAC
    | ntsecuritycon.WRITE_OWNER
    | 0xF0000000  # the four generic rights
)
_SHARED: Final = win32con.FILE_SHARE_READ | win32con.FILE_SHARE_WRITE | win32file.FILE_SHARE_DELETE


@contextmanager
def _as_os_error(path: Path) -> Iterator[None]:
    try:
        yield
    except pywintypes.error as error:
        # From the number of Windows, Python chooses the errno and the class.
        raise OSError(errno.EIO, error.strerror, str(path), error.winerror) from None


@cache
def user_as_text() -> str:
    """Return the security identifier of this process's user, such as S-1-5-21-…-1000."""
    token = win32security.OpenProcessToken(win32api.GetCurrentProcess(), win32con.TOKEN_QUERY)
    user, _ = win32security.GetTokenInformation(token, win32security.TokenUser)
    return str(win32security.ConvertSidToStringSid(user))


def _private_descriptor(*, is_folder: bool) -> Any:
    """Return what grants all to the user and to those like root, and inherits no other grant."""
    passed_on = "OICI" if is_folder else ""
    grants = "".join(f"(A;{passed_on};FA;;;{who})" for who in (user_as_text(), *_LIKE_ROOT))
    return win32security.ConvertStringSecurityDescriptorToSecurityDescriptor(
        f"D:P{grants}", win32security.SDDL_REVISION_1
    )


def create_private(path: Path) -> None:
    """Make an empty private file, unless one of that name is there."""
    attributes = pywintypes.SECURITY_ATTRIBUTES()
    attributes.SECURITY_DESCRIPTOR = _private_descriptor(is_folder=False)
    with suppress(FileExistsError), _as_os_error(path):
        win32file.CreateFile(
            str(path), win32con.GENERIC_WRITE, _SHARED, attributes, win32con.CREATE_NEW, 0, None
        ).Close()


def close_to_others(path: Path) -> None:
    """Replace the access list of a file or a folder by the private one, if it admits others."""
    if not is_open_to_others(path):
        return
    parts = win32security.DACL_SECURITY_INFORMATION
    parts |= win32security.PROTECTED_DACL_SECURITY_INFORMATION
    grants = _private_descriptor(is_folder=path.is_dir()).GetSecurityDescriptorDacl()
    with _as_os_error(path):
        win32security.SetNamedSecurityInfo(
            str(path), win32security.SE_FILE_OBJECT, parts, None, None, grants, None
        )


def is_open_to_others(path: Path) -> bool:
    """Tell whether an access list admits anybody but the user, the owner and those like root."""
    parts = win32security.DACL_SECURITY_INFORMATION | win32security.OWNER_SECURITY_INFORMATION
    with _as_os_error(path):
        descriptor = win32security.GetNamedSecurityInfo(
            str(path), win32security.SE_FILE_OBJECT, parts
        )
    if (entries := descriptor.GetSecurityDescriptorDacl()) is None:
        return True  # as on FAT
    trusted = {user_as_text(), *_LIKE_ROOT, *_THE_OWNER}
    if (owner := descriptor.GetSecurityDescriptorOwner()) is not None:
        trusted.add(win32security.ConvertSidToStringSid(owner))
    for place in range(entries.GetAceCount()):
        (kind, _), rights, *_, who = entries.GetAce(place)
        is_grant = kind != win32security.ACCESS_DENIED_ACE_TYPE and rights & _USING
        if is_grant and win32security.ConvertSidToStringSid(who) not in trusted:
            return True
    return False


def flush_directory(path: Path) -> None:
    """Put the names in a directory on the medium."""
    is_directory = win32con.FILE_FLAG_BACKUP_SEMANTICS
    with _as_os_error(path):
        handle = win32file.CreateFile(
            str(path),
            win32con.GENERIC_WRITE,
            _SHARED,
            None,
            win32con.OPEN_EXISTING,
            is_directory,
            None,
        )
        try:
            win32file.FlushFileBuffers(int(handle))
        finally:
            handle.Close()
