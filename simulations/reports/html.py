"""The page of a report: one HTML file with every figure in it, which opens offline."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from jinja2 import PackageLoader, StrictUndefined

from peer.base.files.atomic import write_atomically
from peer.observing.overview import PRECISION_AND_RECALL
from peer.storage.run_directory import panmesh_version
from peer.text.templates import Environment
from simulations.reports.latex import Sheet
from simulations.reports.partners import PartnerTable
from simulations.reports.verdicts import VerdictTable

PLOTS = "plots"
SITES_PAGE = ".report.html"
"""The copy of the page of `simulate sites`, which cannot be made again without the data."""
CSS_DPI = 96.0
TYPES = {".png": "image/png", ".gif": "image/gif"}


@dataclass(frozen=True)
class Picture:
    """A picture file, and what one sees in it."""

    file: Path
    heading: str
    caption: str

    @property
    def name(self) -> str:
        """What links to the picture are made of."""
        return self.file.stem

    @property
    def width(self) -> int:
        """Its width on the page in CSS pixels: a drawing has more dots, for dense screens."""
        from PIL import Image

        with Image.open(self.file) as image:
            dots = float(image.info.get("dpi", (CSS_DPI, CSS_DPI))[0])
            return round(image.width * CSS_DPI / dots)

    @property
    def uri(self) -> str:
        """The file itself, as a data URI."""
        content = base64.b64encode(self.file.read_bytes()).decode("ascii")
        return f"data:{TYPES[self.file.suffix]};base64,{content}"


@dataclass(frozen=True)
class Page:
    """What a report says: figures that matter most, a table, pictures, and the files of the run."""

    title: str
    opening: str
    lead: str
    notes: Sequence[str]
    facts: Sequence[tuple[str, str]]
    sheet: Sheet
    pictures: Sequence[Picture]
    files: Sequence[tuple[str, str]]
    collection: bool = False
    partners: Sequence[PartnerTable] = ()
    by_site: Sheet | None = None
    verdicts: VerdictTable | None = None
    advice: Sequence[str] = ()
    """Sentences under the verdicts."""
    groups: str = ""
    """The HTML of `groups_section`."""
    has_bag_groups: bool = False
    """Whether these groups come from bags, and not from sums."""
    groups_answer: str = ""
    """What the top of the page says of them: many sites' verdicts push that section far down."""
    curves: str = ""
    """The HTML of `curves_figure`."""
    on_rounds: Sequence[str] = ()
    """Sentences on whether the rounds were too few or too many."""
    by_size: str = ""
    """The HTML of `scores_by_size`."""
    by_size_caption: str = ""
    data_notes: Sequence[str] = ()
    """What the check of the data has found."""
    methods: Sequence[tuple[str, str]] = ()
    """The names in `sheet`, each with the rest of a sentence that explains it."""


def write_page(page: Page, path: Path) -> Path:
    """Write a page, and return its path; all text is escaped."""
    write_atomically(path, rendered("report", terms=PRECISION_AND_RECALL, **vars(page)))
    return path


def rendered(template: str, **values: object) -> str:
    """Return the HTML of a template in `templates/`, given by its stem; all text is escaped."""
    page = _templates().get_template(f"{template}.html.jinja")
    return page.render(values, version=panmesh_version())


@cache
def _templates() -> Environment:
    """An environment keeps what it has compiled, which takes far longer than to fill a page."""
    return Environment(
        loader=PackageLoader("simulations.reports"), undefined=StrictUndefined, trim_blocks=True
    )
