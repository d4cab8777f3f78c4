"""The picture of the groups as HTML: who is in which, what each gains, and how the effects differ.

The live page and both reports share it, so it needs neither NiceGUI nor a script. All text is
escaped here. A group has a number beside its colour, for readers who cannot tell the colours.
"""

from __future__ import annotations

from collections.abc import Iterable

from peer.base.names import printable
from peer.metrics import group_text
from peer.metrics.bag_groups import BagGroups
from peer.metrics.formatting import CLUSTER_COLOURS, site_name
from peer.metrics.found_groups import FoundGroups
from peer.metrics.groups import ColumnEffects, Place
from peer.plan import Plan
from peer.text.markup import escape

STYLE = """<style>
.kin { container-type: inline-size; font-variant-numeric: tabular-nums; overflow-wrap: anywhere; }
.kin p { margin: .6rem 0; }
.kin > p:first-child { font-size: 1.1em; font-weight: 600; }
.kin small { display: block; font-size: .82rem; line-height: 1.35; font-weight: 400; opacity: .8; }
.kin .cards { display: grid; gap: .75rem; margin: .8rem 0 .4rem;
  grid-template-columns: repeat(auto-fit, minmax(min(100%, 19rem), 1fr)); }
.kin .cards > div { padding: .5rem .9rem .7rem; border-left: 5px solid var(--group);
  background: #8881; }
.kin .cards b { display: block; font-size: 1.4rem; line-height: 1.3; }
.kin ul { display: flex; flex-wrap: wrap; gap: .25rem; margin: .5rem 0 0; padding: 0; }
.kin li { list-style: none; margin: 0; padding: 0 .5rem; border-radius: .7rem; font-size: .88rem;
  background: color-mix(in srgb, var(--group) 22%, transparent); }
.kin li.odd { background: none; border: 1px dashed; }
.kin li.here { font-weight: 700; border: 2px solid; }
.kin .effect { display: grid; grid-template-columns: 1fr 3fr; column-gap: 1rem; max-width: 56rem;
  align-items: center; padding: .3rem 0; border-bottom: 1px solid #8884; }
.kin .effect + small { margin-top: .4rem; }
.kin svg { display: block; width: 100%; fill: currentColor; font-size: 12px; }
@container (max-width: 34rem) { .kin .effect { grid-template-columns: 1fr; } }
</style>"""
_ROW = 17
"""Pixels from one group's bar to the next."""
_LONGEST = 34
"""The longest bar, in percent of the width. Its figure stands in the rest of that half."""
_ERRORS = (
    "The error is the root of the mean squared error on held-out training rows. The groups were "
    "found on these rows, so new rows may gain less. A site's final model also gains less, since "
    "it can fall back on the site's own models."
)


def section(plan: Plan, found: FoundGroups | None, site: int | None = None) -> str:
    """Return the answer, and the picture if there are groups. The page must have `STYLE`.

    On the page of one `site`, it first says whom that is like.
    """
    if found is None:
        return f"<p>{escape(group_text.no_answer_line(plan))}</p>"
    said = [group_text.answer_line(found.grouping)]
    if site is None:
        said += group_text.nobody_lines(plan, found)
    else:
        said = group_text.site_lines(plan, found, site) + said
    content = _paragraphs(said)
    if count := len(found.grouping.groups):
        cards = "".join(_card(plan, found, group, site) for group in range(count))
        content += f'<div class="cards">{cards}</div><small>{_ERRORS}</small>'
        content += _paragraphs(group_text.column_lines(found)) + _effects(found)
    return f'<div class="kin">{content}</div>'


def bag_section(plan: Plan, formed: BagGroups) -> str:
    """Return which sites learn together, with all their names. The page must have `STYLE`."""
    return f'<div class="kin">{_paragraphs(formed.lines(plan, plan.places))}</div>'


def _paragraphs(lines: Iterable[str]) -> str:
    return "".join(f"<p>{escape(line)}</p>" for line in lines)


def _card(plan: Plan, found: FoundGroups, group: int, site: int | None) -> str:
    sites = found.sites_of(group)
    odd = found.like_nobody
    names = ""
    for index in sites:
        look = "here" if index == site else "odd" if index in odd else ""
        names += f'<li class="{look}"><bdi>{escape(site_name(plan, index))}</bdi></li>'
    gain = f"<b>{group_text.error_text(found.grouping.groups[group].error)}</b>"
    gain += "<small>than the common models, at this group's sites</small>"
    errors = () if site is None else found.places.get(site, Place()).errors
    if group < len(errors):
        gain += f"On this site's rows: {group_text.error_text(errors[group])}"
    return (
        f'<div style="--group: {CLUSTER_COLOURS[group]}"><strong>Group {group + 1}</strong>, '
        f"{len(sites)} sites{gain}<ul>{names}</ul></div>"
    )


def _effects(found: FoundGroups) -> str:
    """Return a bar for each column and group, all on one scale."""
    columns = found.grouping.columns
    if not columns:
        withheld = "<small>The effects stay with the members. Each site's report has them.</small>"
        return withheld if found.differing else ""
    reach = max(abs(slope) for effects in columns for slope in effects.slopes) or 1.0
    rows = "".join(
        f'<div class="effect"><div>{_title(found, effects)}</div>{_bars(effects, reach)}</div>'
        for effects in columns
    )
    output = "the label, in standard deviations," if columns[0].of_class is None else "the log-odds"
    return (
        f"{rows}<small>A bar is the change of {output} in a group's linear model when the column "
        "rises by one standard deviation, or has the named value. It shows no cause.</small>"
    )


def _title(found: FoundGroups, effects: ColumnEffects) -> str:
    details = [] if effects.category is None else [f"is {printable(effects.category)}"]
    if effects.of_class is not None:
        name = found.class_names.get(effects.of_class, f"number {effects.of_class}")
        details.append(f"for the class {printable(name)}")
    column = escape(printable(effects.column))
    return f"<bdi>{column}</bdi><small>{escape(', '.join(details))}</small>"


def _bars(effects: ColumnEffects, reach: float) -> str:
    marks = '<line x1="50%" x2="50%" y1="0" y2="100%" stroke="#888"/>'
    spoken = []
    for group, slope in enumerate(effects.slopes):
        end = 50 + _LONGEST * slope / reach
        top = _ROW * group
        marks += (
            f'<rect x="{min(end, 50):.1f}%" width="{abs(end - 50):.1f}%" y="{top + 2}" '
            f'height="{_ROW - 4}" fill="{CLUSTER_COLOURS[group]}"/>'
        )
        marks += _label(f"{slope:+.2f}", end, top, is_left=slope < 0)
        marks += _label(f"group {group + 1}", 50, top, is_left=slope >= 0)
        spoken.append(f"group {group + 1}: {slope:+.2f}")
    height = _ROW * len(effects.slopes)
    return f'<svg height="{height}" role="img" aria-label="{", ".join(spoken)}">{marks}</svg>'


def _label(text: str, x: float, top: int, *, is_left: bool) -> str:
    side = 'dx="-5" text-anchor="end"' if is_left else 'dx="5"'
    return f'<text x="{x:.1f}%" y="{top + _ROW - 4}" {side}>{text}</text>'
