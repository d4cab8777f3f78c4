"""The pages for reading keep their shape: something that runs, plain words, and limits."""

import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.quick

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
GUIDES = [
    DOCS / "README.md",
    *sorted(DOCS.glob("guides/*.md")),
    *sorted(DOCS.glob("research/*.md")),
]
REFERENCE = sorted(DOCS.glob("reference/*.md"))
GLOSSARY = (DOCS / "guides/glossary.md").read_text(encoding="utf-8")
OUR_WORDS = re.findall(r"^\| \[?\*([a-z ]+)\*", GLOSSARY, flags=re.M)
REPLACED_WORDS = r"blend(s|ed)?|merits?|shelf|shelves|rehearsals?|trials?|pilots?|opaque|lockstep"
"""The field has a word for each of these."""
BLOCK = re.compile(r"^```.*?^```$", flags=re.M | re.S)


def text_of(page):
    return page.read_text(encoding="utf-8")


def prose_of(page):
    """Return a page's sentences on one line, without code, headings and the targets of links."""
    text = BLOCK.sub("", text_of(page))
    text = re.sub(r"`[^`]*`|^#.*|<a .*?</a>|(?<=\])\([^)]*\)", "", text, flags=re.M)
    return " ".join(text.split())


def test_every_page_is_in_the_navigation():
    navigation = (ROOT / "mkdocs.yml").read_text(encoding="utf-8").partition("\nnav:")[2]
    pages = [page.relative_to(DOCS).as_posix() for page in DOCS.rglob("*.md")]
    assert sorted(re.findall(r"\S+\.md", navigation)) == sorted(pages)


def test_a_guide_begins_with_something_that_runs():
    for page in GUIDES:
        beginning, *blocks = re.split(r"^```(?:console|python|py)\b", text_of(page), flags=re.M)
        sentences = re.sub(r"^[|!<].*", "", beginning, flags=re.M)  # no tables or pictures
        assert blocks and len(sentences.split()) <= 130, page.name


def test_a_guide_ends_with_its_limits():
    for page in GUIDES:
        headings = re.findall(r"^#+ (.*)", BLOCK.sub("", text_of(page)), flags=re.M)
        assert headings[-1] == "Limits", page.name


def test_the_python_of_a_guide_is_a_file_of_the_examples():
    for page in GUIDES:
        for code in re.findall(r"^```py.*?\n(.*?)^```$", text_of(page), flags=re.M | re.S):
            assert re.fullmatch(r"--8<--\nexamples/\S+\.py\n--8<--\n", code), page.name


def test_a_guide_introduces_each_of_our_words_where_it_first_has_it():
    """Italics mark the sentence that explains a word."""
    assert 0 < len(OUR_WORDS) <= 20
    unexplained = []
    for page in set(GUIDES) - {DOCS / "guides/glossary.md"}:
        # A link leads to its own explanation.
        prose = re.sub(r"\[[^*\]]*\]", "", prose_of(page))
        for word in OUR_WORDS:
            first = re.search(rf"(\*?)\b{word}s?\b", prose, flags=re.I)
            if first and not first[1]:
                unexplained.append((page.name, prose[max(first.start() - 30, 0) : first.end()]))
    assert sorted(unexplained) == []


def test_no_page_has_a_word_that_the_fields_word_has_replaced():
    for page in GUIDES + REFERENCE:
        replaced = re.search(rf".{{30}} ({REPLACED_WORDS})\b(?!-)", prose_of(page), flags=re.I)
        assert replaced is None, (page.name, replaced[0])
