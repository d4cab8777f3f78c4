"""What people are shown of groups, from made-up records; and that partners never pass for kin."""

from typing import get_args

import pytest

from peer.base.condition import Cause, Condition, HeldFit
from peer.metrics import group_text
from peer.metrics.found_groups import FoundGroups
from peer.metrics.groups import (
    MOST_COLUMNS,
    MOST_GROUPS,
    MOST_SITES,
    Answer,
    ColumnEffects,
    Group,
    Grouping,
    Place,
)
from peer.metrics.rows import MetricRow, TopologyRow
from peer.metrics.verdict import Verdict
from peer.network.wire.coding import decode, encode
from peer.network.wire.conditions import ToldCondition, ToldFit
from peer.network.wire.messages import TellCondition
from peer.observing.federation_log import FederationLog
from peer.observing.presence import Presence
from peer.views.web import charts, groups
from tests.support.simulator.status import said_of
from tests.support.site_runs import site_plan

NAMES = [*"abcde", "<i>f", "late"]
MODELS = site_plan(NAMES, method="auto", final={"sums": True, "groups": True})
SUMS = MODELS.model_copy(update={"share": "sums"})
TWO = Grouping(
    answer="groups",
    z=9,
    groups=[Group(members=(0, 2, 4), error=0.6), Group(members=(1, 3, 5), error=1.02)],
    columns=[ColumnEffects(column="<i>ward", category="<i>east", of_class=1, slopes=(0.75, -0.5))],
)
ODD = Place(group=1, errors=(1.5, 0.9), is_like_nobody=True)


def held(grouping, place=None, serial=1):
    records = {"grouping": grouping.model_dump_json(), "place": place and place.model_dump_json()}
    return HeldFit(serial, tuple(range(6)), 0.0, **records)


def as_sent(plan, fit):
    return (
        ToldCondition.of(Condition(fit=fit)).for_others(plan).model_dump_json(exclude_defaults=True)
    )


def heard(plan, grouping, places=()):
    """Return a node's log, in which pairs of sites have settled on each other."""
    log = FederationLog(plan)
    for index in range(plan.n):
        bag = [index ^ 1] if index < 6 else []
        log.add(MetricRow(t=1, index=index), TopologyRow(t=1, index=index, bag=bag, neighbours=bag))
        log.see(index, Presence.ALIVE)
        if grouping is not None:
            text = as_sent(plan, held(grouping, dict(places).get(index)))
            log.see_condition(index, ToldCondition.model_validate_json(text))
    return log


def test_every_answer_has_its_own_sentence():
    assert len({group_text.ANSWERS[answer] for answer in get_args(Answer)}) == len(get_args(Answer))


def test_status_names_groups_gains_columns_and_odd_sites():
    said = said_of(heard(MODELS, TWO, {3: ODD, 6: Place(group=0)}))
    assert "Group 1 (40 % lower error than the common models): a, c, e, late." in said.text
    assert "Group 2 (2 % higher error" in said.text
    assert "the effect of <i>ward." in said.text
    assert "own models: d." in said.text
    assert "stays in its nearest group" in said.text
    assert "learn together" not in said.text
    assert said.summary["grouping"]["groups"] == [[0, 2, 4, 6], [1, 3, 5]]
    assert said.code == 0


def test_under_sums_neither_slopes_nor_places_leave():
    text = as_sent(SUMS, held(TWO, ODD))
    assert not any(word in text for word in ("slopes", "east", "place"))
    found = heard(SUMS, TWO, {3: ODD}).groups()
    assert (found.grouping.groups, found.columns) == (TWO.groups, ["<i>ward"])
    assert "stay with the members" in groups.section(SUMS, found)


def test_a_fit_without_a_search_has_no_new_keys_and_one_with_it_is_restored():
    assert {*ToldFit.of(HeldFit(1, (0, 1, 2), 0.0)).model_dump()} == {"serial", "members", "since"}
    assert ToldFit.of(held(TWO, ODD)).as_held() == held(TWO, ODD)


@pytest.mark.parametrize("letter", ['"', "\U0001f600", "\0"])
def test_the_largest_grouping_fits_a_message(letter):
    figures = (1 / 3,) * MOST_GROUPS
    members = range(900, 900 + MOST_SITES)
    column = ColumnEffects(column=letter * 200, category=letter * 200, slopes=figures)
    parts = [Group(members=members[at::MOST_GROUPS], error=1 / 3) for at in range(MOST_GROUPS)]
    grouping = Grouping(answer="groups", z=9, groups=parts, columns=[column] * MOST_COLUMNS)
    condition = Condition(fit=held(grouping, Place(errors=figures)))
    for cause in Cause:
        condition.note(cause, "", members=tuple(members), names=(letter * 500,) * 500)
    for plan in (MODELS, SUMS):
        text = ToldCondition.of(condition).for_others(plan).model_dump_json()
        ToldCondition.model_validate_json(
            decode(encode(TellCondition(condition=text, time=0))).condition
        )


def test_places_of_an_older_fit_or_in_no_group_are_ignored():
    log = heard(MODELS, TWO, {6: Place(group=5, errors=(1.0,))})
    log.see_condition(3, ToldCondition.of(Condition(fit=held(TWO, ODD, serial=0))))
    assert log.groups().like_nobody == []
    assert "This site is" not in groups.section(MODELS, log.groups(), 6)


def test_a_site_is_told_whom_it_is_like_and_names_stay_text():
    found = FoundGroups(TWO, {3: ODD}, class_names={1: "<i>ill"})
    assert "it is most like &lt;i&gt;f." in groups.section(MODELS, found, 1)
    page = groups.section(MODELS, found, 3)
    assert group_text.LIKE_NOBODY in page
    assert "most like" not in page
    assert "<i>" not in page


def test_the_models_of_groups_count_as_from_sums():
    parts = {"group-linear": 0.25, "group-trees": 0.25, "personal-group-trees": 0.25, "trees": 0.25}
    assert Verdict(rows=1, federated=1, alone=1, alone_model="trees", parts=parts).from_sums == 0.75


def colours(log):
    options = charts.topology_options(log, log.latest_topology(), bags=True, by_found=True)
    return [node["itemStyle"]["color"] for node in options["series"][0]["data"]]


@pytest.mark.parametrize("method", ["auto", "panm-loss", "pens", "random", "cfl"])
def test_steady_partners_are_no_group(method):
    log = heard(site_plan(NAMES, method=method), None)
    assert len(set(colours(log))) == 1
    assert group_text.MAY_BE_CHANCE in said_of(log).text


def test_only_the_test_gives_colours_and_alike_sites_have_no_partners():
    first, second, *rest, late = colours(heard(MODELS, TWO))
    assert rest == [first, second] * 2
    assert len({first, second, late}) == 3
    alike = heard(MODELS, Grouping(answer="alike", z=0))
    assert len(set(colours(alike))) == 1
    assert "No groups were found" in said_of(alike).text
    assert "learn together" not in said_of(alike).text
