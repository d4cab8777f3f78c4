"""The README and the guides show the examples as they are."""

import re

from pymdownx.slugs import slugify

from tests.examples.running import COMMANDS, EXAMPLES, ROOT

README = (ROOT / "README.md").read_text(encoding="utf-8")


def test_the_python_of_the_readme_is_whole_files_of_the_examples():
    files = ("net.py", "compare.py", "topology.py")
    blocks = re.findall(r"^```python\n(.*?)^```$", README, flags=re.M | re.S)
    assert blocks == [(EXAMPLES / name).read_text(encoding="utf-8") for name in files]


def test_the_readme_has_the_command_of_the_containers():
    """tests/docker runs it from there."""
    assert f"$ {COMMANDS['containers']} " in README


def test_a_page_links_every_file_that_it_includes():
    """A Git viewer includes nothing."""
    for page in (ROOT / "docs").rglob("*.md"):
        text = page.read_text(encoding="utf-8")
        included = re.findall(r"^--8<--\n(\S+)\n--8<--$", text, flags=re.M)
        linked = re.findall(r'<a class="included" href="(.*?)">', text)
        assert [(page.parent / link).resolve() for link in linked] == [
            (ROOT / file).resolve(strict=True) for file in included
        ]


def test_the_links_outside_the_manual_lead_somewhere():
    """`make docs` checks only the pages in docs/."""
    # The site's own rule. Like GitHub's, it drops a heading's punctuation.
    anchor_of = slugify(case="lower")
    for page in (ROOT / "README.md", EXAMPLES / "README.md", *ROOT.glob("C*.md")):
        links = re.findall(r"\]\(([^)#]*)#?([^)]*)\)", page.read_text(encoding="utf-8"))
        for path, anchor in links:
            target = page.parent / path
            assert target.exists(), path
            if anchor:
                headings = re.findall(r"^#+ (.*)", target.read_text(encoding="utf-8"), flags=re.M)
                assert anchor in [anchor_of(heading, sep="-") for heading in headings], path
