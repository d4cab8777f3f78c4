"""What the page's sections are made of: headings, charts, lists of lines, and tables of peers.

All texts are put in as text, never as HTML: names are users'.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from nicegui import ui

_SORT = (
    "(a, b, x, y) => 'KEY' in (x.numbers ?? {}) || 'KEY' in (y.numbers ?? {})"
    " ? (x.numbers.KEY ?? 0) - (y.numbers.KEY ?? 0)"
    " : String(a).localeCompare(String(b), 'en', {numeric: true})"
)
_TONES = (
    "{bad: 'font-medium text-red-800 dark:text-red-300',"
    " good: 'font-medium text-green-800 dark:text-green-300'}[props.row.tone]"
)


def heading(text: str) -> ui.label:
    """Return the heading of a section."""
    return ui.label(text).classes("text-lg font-medium mt-4").props("role=heading aria-level=2")


def show_chart(chart: ui.echart, options: Mapping[str, Any]) -> None:
    """Let a chart show other options; where it is zoomed to stays."""
    chart.options.clear()
    chart.options.update(options)
    chart.update()


class Lines:
    """A list of lines, hidden while there are none."""

    def __init__(self, classes: str) -> None:
        self.box = ui.element("div").classes(f"{classes} [overflow-wrap:anywhere]")
        self.box.visible = False
        self._shown: Sequence[str] = []

    def show(self, lines: Sequence[str]) -> None:
        """Replace the lines."""
        if lines == self._shown:
            return
        self._shown, self.box.visible = lines, bool(lines)
        self.box.clear()
        with self.box:
            for line in lines:
                ui.label(line)


class Charts:
    """Any number of small charts side by side, hidden while there are none."""

    def __init__(self, classes: str) -> None:
        self._box = ui.element("div").classes(f"w-full grid grid-cols-1 gap-2 {classes}")
        self._box.visible = False
        self._charts: list[ui.echart] = []

    def show(self, charts: Sequence[Mapping[str, Any]]) -> None:
        """Replace the charts by those of some options."""
        self._box.visible = bool(charts)
        while len(self._charts) > len(charts):
            self._box.remove(self._charts.pop())
        with self._box:
            while len(self._charts) < len(charts):
                chart = ui.echart({}).classes("w-full h-60")
                self._charts.append(chart.props('role=img aria-label="learning over rounds"'))
        for chart, options in zip(self._charts, charts, strict=True):
            show_chart(chart, options)


class PeerTable:
    """A table whose column "peer" links to the peers' pages; a phone shows only `on_phones`.

    Beside its cells a row has an `index`. It may have a `tone` (good, bad), and `numbers` by which
    columns are sorted instead of by their text.
    """

    def __init__(self, number: int, on_phones: Collection[str]) -> None:
        self._on_phones = on_phones
        self._shown: object = None
        self._table = ui.table(columns=[], rows=[], row_key="index").classes("w-full max-h-96")
        self._table.props(
            "dense virtual-scroll flat wrap-cells :rows-per-page-options=[0] hide-bottom"
        )
        self._table.add_slot(
            "body-cell", f'<q-td :props="props" :class="{_TONES}">{{{{ props.value }}}}</q-td>'
        )
        self._table.add_slot(
            "body-cell-peer",
            f"""<q-td :props="props" :class="{_TONES}"><a style="overflow-wrap: anywhere"
            class="underline text-inherit inline-block min-w-20"
            :href="'peer/{number}/' + Number(props.row.index)">{{{{ props.value }}}}</a></q-td>""",
        )

    def show(self, headings: Mapping[str, str], rows: list[dict[str, Any]]) -> None:
        """Replace columns and rows."""
        self._table.visible = bool(rows)
        if (headings, rows) == self._shown:
            return
        self._shown = headings, rows
        self._table.columns = [self._column(key, label) for key, label in headings.items()]
        self._table.rows = rows

    def _column(self, key: str, label: str) -> dict[str, Any]:
        classes = "" if key in self._on_phones else "gt-xs"
        return {
            "name": key,
            "field": key,
            "label": label,
            "align": "left",
            "sortable": True,
            ":sort": _SORT.replace("KEY", key),
            "classes": classes,
            "headerClasses": classes,
        }
