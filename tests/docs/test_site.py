"""The documentation builds as a site without a broken link, and its pages need no other host."""

from __future__ import annotations

import doctest
import inspect
import os
import re
import subprocess
import sys
from html.parser import HTMLParser
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType

import pytest
from pydantic import BaseModel, Field

import panmesh
from tests.releases.surface import surface

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"


def loaded(path: Path) -> ModuleType:
    spec = spec_from_file_location(path.stem, path)
    assert spec is not None and spec.loader is not None
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.fixture(scope="module")
def reference() -> ModuleType:
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(DOCS / "reference")  # as when the script is run
        return loaded(DOCS / "reference" / "generate.py")


def build(out: Path, config: Path = ROOT / "mkdocs.yml") -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "mkdocs", "build", "--config-file", config, "--site-dir", out],
        cwd=ROOT,
        env=os.environ | {"NO_MKDOCS_2_WARNING": "1"},
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )


class Assets(HTMLParser):
    """What a browser fetches by itself to show a page."""

    def __init__(self) -> None:
        super().__init__()
        self.found: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        given = dict(attrs)
        names = ["src", "srcset", "poster", "data"]
        if tag == "link" and given.get("rel") not in ("canonical", "next", "prev"):
            names.append("href")
        self.found += [value for name in names if (value := given.get(name))]


def is_up_to_date(site: Path) -> bool:
    """Tell whether a site was built after the last change of all that it is made of."""
    home = site / "index.html"
    sources = [ROOT / "mkdocs.yml", *DOCS.rglob("*.*"), *(ROOT / "examples").rglob("*.*")]
    changed = max(file.stat().st_mtime for file in sources if file.suffix != ".pyc")
    return home.exists() and home.stat().st_mtime > changed


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the site of `make docs`, which CI has just built, or else a new one."""
    if is_up_to_date(ROOT / "site"):
        return ROOT / "site"
    out = tmp_path_factory.mktemp("site")
    done = build(out)
    assert done.returncode == 0, done.stderr
    return out


@pytest.mark.ci
def test_every_page_is_built(site: Path) -> None:
    for page in DOCS.rglob("*.md"):
        built = site / page.relative_to(DOCS).with_suffix(".html")
        assert built.exists() or page.name == "README.md"
    assert (site / "index.html").exists()
    assert not list(site.rglob("*.py"))


@pytest.mark.ci
def test_pages_fetch_nothing_from_other_hosts(site: Path) -> None:
    for page in site.rglob("*.html"):
        text = page.read_text(encoding="utf-8")
        assets = Assets()
        assets.feed(text)
        assert assets.found
        abroad = [one for one in assets.found if one.startswith(("http:", "https:", "//"))]
        assert not abroad, page
        # The theme's script fetches this one, where a page has a diagram, from a host that has it.
        assert 'class="mermaid"' not in text, page
    for sheet in site.rglob("*.css"):
        text = sheet.read_text(encoding="utf-8")
        assert "url(http" not in text and "url(//" not in text and "@import" not in text, sheet


@pytest.mark.ci
def test_the_search_needs_no_server(site: Path) -> None:
    """A page on a disk can neither fetch the index nor start a worker."""
    assert "What leaves a device" in (site / "search/search_index.js").read_text(encoding="utf-8")
    assets = Assets()
    assets.feed((site / "guides/tutorial.html").read_text(encoding="utf-8"))
    assert "../iframe-worker.js" in assets.found
    assert (site / "iframe-worker.js").is_file()


@pytest.mark.ci
@pytest.mark.parametrize("wrong", ["[gone](gone.md)", "[no such heading](plans.md#gone)"])
def test_what_leads_nowhere_fails_the_build(wrong: str, tmp_path: Path) -> None:
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs" / "README.md").write_text(f"# Home\n\n[plans](plans.md)\n\n{wrong}\n")
    (tmp_path / "docs" / "plans.md").write_text("# Plans\n")
    config = (ROOT / "mkdocs.yml").read_text(encoding="utf-8")
    config = config[: config.index("\nnav:")]
    (tmp_path / "mkdocs.yml").write_text(config.replace("extra_css: [site.css]\n", ""))
    done = build(tmp_path / "site", tmp_path / "mkdocs.yml")
    assert done.returncode == 1
    assert "gone" in done.stderr.lower(), done.stderr


@pytest.mark.quick
def test_the_reference_is_as_the_code(reference: ModuleType) -> None:
    for name, text in reference.pages().items():
        assert (DOCS / "reference" / name).read_text(encoding="utf-8") == text, "run make docs"


def test_a_key_without_a_description_fails(reference: ModuleType) -> None:
    from generator.keys import key_table

    class Dumb(BaseModel):
        told: int = Field(default=1, description="a number")
        untold: int = 2

    with pytest.raises(reference.IncompleteError, match=r"Dumb\.untold"):
        key_table(Dumb)
    assert key_table(Dumb, without={"untold"})


def test_a_pair_in_a_list_keeps_both_its_types(reference: ModuleType) -> None:
    from generator.values import kind_of

    assert kind_of(list[tuple[int, str]]) == "list of [integer, text]"


@pytest.mark.quick
def test_every_public_name_has_its_signature_and_example(reference: ModuleType) -> None:
    text = reference.api_page()
    for name in panmesh.__all__:
        thing = getattr(panmesh, name)
        section = text.split(f"### `panmesh.{name}`\n")[1].partition("\n##")[0]
        assert inspect.getdoc(thing).splitlines()[0] in section
        code = "".join(re.findall(r"```(?:text|py).*?```", section, flags=re.S))
        for example in doctest.DocTestParser().get_examples(thing.__doc__):
            if not example.source.startswith("from panmesh import"):
                assert all(line in code for line in example.source.splitlines()), name
        if inspect.isfunction(thing):
            signature = code.split("```")[1]
            assert set(inspect.signature(thing).parameters) <= set(re.findall(r"\w+", signature))


@pytest.mark.quick
def test_every_flag_and_key_can_be_found(reference: ModuleType) -> None:
    pages = reference.pages()
    unlisted = {"--install-completion", "--show-completion"}  # these are typer's
    for fact in surface():
        if key := re.fullmatch(r"key (plan|scenario)\S*\.(\w+)", fact):
            assert re.search(rf"[`\[]{key[2]}[`\] ]", pages[f"{key[1]}.md"]), fact
        elif (flag := re.fullmatch(r"flag ((\w+).*) (--\S+)", fact)) and flag[3] not in unlisted:
            section = pages[f"{flag[2]}.md"].split(f"# `{flag[1]}`\n")[1].partition("# `")[0]
            assert flag[3] in re.findall(r"--[\w-]+", section), fact


def test_the_pictures_of_the_algorithms_can_be_drawn_again(tmp_path: Path) -> None:
    loaded(DOCS / "images" / "draw.py").main(tmp_path)
    drawn = {picture.name for picture in tmp_path.iterdir()}
    text = (DOCS / "reference/methods.md").read_text(encoding="utf-8")
    assert drawn and all(f"(../images/{name})" in text for name in drawn)
    assert drawn <= {picture.name for picture in (DOCS / "images").iterdir()}
