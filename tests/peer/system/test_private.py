"""A key is private from its first moment, and one that is not gets refused."""

import os
import sys

import pytest

from peer.base.files.atomic import copy_atomically, make_private, write_atomically
from peer.base.files.secrets import check_keeps_secrets, read_secret, write_secret_file
from peer.errors import UserError
from peer.system import private


def open_to_all(path):
    if sys.platform != "win32":
        path.chmod(0o755)
        return
    import win32security as security

    text = "D:P(A;OICI;FA;;;WD)"
    descriptor = security.ConvertStringSecurityDescriptorToSecurityDescriptor(text, 1)
    security.SetFileSecurity(str(path), security.DACL_SECURITY_INFORMATION, descriptor)


def is_private(path):
    return not private.mode_of(path) & 0o077


def test_a_key_is_private_in_an_open_folder_before_it_has_content(tmp_path):
    open_to_all(tmp_path)
    descriptor = private.open_to_write(tmp_path / "key", 0, 0o600)
    assert not private.is_exposed(tmp_path / "key", descriptor)
    os.write(descriptor, b"a\nb\x1a")
    os.close(descriptor)
    assert read_secret(tmp_path / "key") == b"a\nb\x1a"
    check_keeps_secrets(tmp_path)


def test_an_open_key_is_refused_with_the_command_that_closes_it(tmp_path):
    key = tmp_path / "my key"
    write_secret_file(key, b"secret")
    open_to_all(key)
    with pytest.raises(UserError, match="others can read") as caught:
        read_secret(key)
    assert caught.value.hint.startswith("icacls" if sys.platform == "win32" else "chmod 600")
    private.close_to_others(key)
    assert read_secret(key) == b"secret"


def test_a_copy_and_a_replacement_stay_private(tmp_path):
    open_to_all(tmp_path)
    write_secret_file(tmp_path / "key", b"secret")
    write_atomically(tmp_path / "key", b"newer", mode=0o600)
    copy_atomically(tmp_path / "key", tmp_path / "copy")
    assert is_private(tmp_path / "key")
    assert is_private(tmp_path / "copy")


def test_a_state_is_closed_to_others(tmp_path):
    (tmp_path / "state").mkdir()
    open_to_all(tmp_path / "state")
    assert not is_private(tmp_path / "state")
    make_private(tmp_path / "state")
    assert is_private(tmp_path / "state")
