"""Each kind of output keeps hostile names as text, and leaves ordinary ones alone."""

import csv
import io
import json
import logging
import subprocess
import sys
from pathlib import PurePosixPath
from xml.etree import ElementTree

import jinja2
import numpy as np
import pytest
from rich.table import Table
from rich.text import Text

from peer.base.files.spreadsheet import csv_text
from peer.errors import PanmeshWarning, UserError
from peer.text import terminal
from peer.text.console import Console
from peer.text.figures import Figure, Formula
from peer.text.markup import escape
from peer.text.templates import Environment

HOSTILE = "[/red]:smile: $x^$ <b>\x1b[2J\x9b\u202e\r\udc9b"
SHOWN = "[/red]:smile: $x^$ <b>?[2J????"
ORDINARY = "Zürich 北京 می\u200cرود\u00a0-1.5"


def test_print(capsys):
    terminal.print(HOSTILE, PurePosixPath(HOSTILE), ORDINARY, -2, sep="\n")
    assert capsys.readouterr().out == f"{SHOWN}\n{SHOWN}\n{ORDINARY}\n-2\n"


def test_json_keeps_its_names(capsys):
    terminal.print_json(json.dumps([HOSTILE], ensure_ascii=False))
    out = capsys.readouterr().out
    assert out.isascii() and json.loads(out) == [HOSTILE]


def test_errors_and_warnings():
    error = UserError(HOSTILE, value=HOSTILE)
    assert (str(error), str(PanmeshWarning(HOSTILE)), error.value) == (SHOWN, SHOWN, HOSTILE)


def test_the_fields_and_the_traceback_of_a_log():
    record = logging.makeLogRecord({"site": HOSTILE, "exc_text": HOSTILE})
    assert terminal.LogFormatter("%(site)s").format(record) == f"{SHOWN}\n{SHOWN}"


@pytest.mark.ci
def test_the_log_of_a_program_without_handlers():
    program = (
        "import logging, panmesh\n"
        "for name in ('peer.rounds', 'bootstrap.server', 'theirs'):\n"
        "    logging.getLogger(name).warning('%s has 100%%', 'a\\x1b')"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True)
    assert done.stderr == b"a? has 100%\na? has 100%\na\x1b has 100%\n"


def test_every_part_of_a_table():
    table = Table(HOSTILE, "score", title=HOSTILE, caption=HOSTILE)
    for cell in (HOSTILE, Text(HOSTILE.replace("\r", "\0"), "bold")):
        table.add_row(cell, "-1")
    console = Console(file=io.StringIO(), width=100, force_terminal=False)
    console.print(table, HOSTILE, ORDINARY, sep="\n", markup=True)
    *lines, last = console.file.getvalue().splitlines()
    assert sum(SHOWN in line for line in lines) == 6
    assert len({len(line) for line in lines[:-1]}) == 1
    assert last == ORDINARY


def test_a_cell_that_is_no_string():
    row = [PurePosixPath("=1+1"), -1, np.float32(-0.5), float("-inf"), "-1e-3", None, ORDINARY]
    assert [*csv.reader([csv_text([row])])] == [
        ["'=1+1", "-1", "-0.5", "-inf", "-1e-3", "", ORDINARY]
    ]


def test_pages():
    pages = Environment(loader=jinja2.DictLoader({"page": "{{ name }}"}))
    expected = SHOWN.replace("<b>", "&lt;b&gt;")
    assert pages.get_template("page").render(name=HOSTILE) == escape(HOSTILE) == expected


@pytest.mark.ci
def test_every_label_of_a_figure():
    import matplotlib as mpl

    figure = Figure(layout="constrained")
    named, logarithmic = figure.subplots(2)
    named.bar([HOSTILE, "b"], [1, 2], label=HOSTILE)
    named.set_yticks(range(9), [*"abcdefgh", HOSTILE])
    named.set(title=HOSTILE, xlabel=HOSTILE)
    named.legend(title=Formula(r"$\alpha$"))
    logarithmic.set(xscale="log", xlim=(1, 1000), xlabel=HOSTILE)
    file = io.BytesIO()
    with mpl.rc_context({"svg.fonttype": "none"}):
        figure.savefig(file, format="svg")
    root = ElementTree.fromstring(file.getvalue())
    texts = ["".join(text.itertext()).strip() for text in root.findall(".//{*}text")]
    assert [text for text in texts if "$" in text] == [SHOWN] * 6
    assert "α" in texts
