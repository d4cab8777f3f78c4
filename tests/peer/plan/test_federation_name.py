"""A federation may be named in any script; the name is also a folder's and a topic's."""

import pytest
from pydantic import ValidationError

from peer.plan import Plan


@pytest.mark.parametrize("name", ["zürich", "Hôpitaux de Genève", "北京", "हिन्दी", "a"])
def test_a_name_may_have_accents(name: str) -> None:
    assert Plan(n=2, name=name).name == name


@pytest.mark.parametrize("name", ["", "../a", "a/b", "a+", "a#", "-a", "a ", "a\n", "é" * 65])
def test_a_name_is_no_path(name: str) -> None:
    with pytest.raises(ValidationError):
        Plan(n=2, name=name)
