"""What status says of the groups from bags, and of the remedy for a loss; from made-up records."""

import pytest

from peer.metrics.bag_groups import LastBag, groups_of_bags
from peer.metrics.remedy import remedy_lines
from peer.metrics.rows import MetricRow, TopologyRow
from peer.metrics.verdict import Verdict
from peer.metrics.verdict_figures import PeerVerdict
from peer.network.wire.conditions import ToldCondition
from peer.network.wire.devices import DeviceReport, DeviceState
from peer.observing.federation_log import FederationLog
from peer.observing.stored import log_of
from peer.views.web import groups
from peer.wording import for_python
from tests.support.simulator.status import said_of
from tests.support.site_runs import site_plan

NAMES = [*"abcd", "<i>e"]
BAGS = [(2,), (3,), (0,), (1,), ()]
GAIN = Verdict(rows=50, federated=0.9, alone=0.7, alone_model="network", interval=(0.1, 0.3))
LOSS = GAIN.model_copy(update={"federated": 0.5, "interval": (-0.3, -0.1)})


def own_plan(method="auto", **keys):
    return site_plan(NAMES, **{"task": {}, **keys}, method=method, model="custom", tailored=True)


def heard(plan, verdict=GAIN, sites=range(5)):
    """Return a log of the last round, in which each site has shared something with all others."""
    log = FederationLog(plan)
    log.partial = len(sites) == 1
    for index in sites:
        others = sorted({*range(5)} - {index})
        choice = TopologyRow(t=4, index=index, bag=BAGS[index], neighbours=others)
        log.add(MetricRow(t=4, index=index, verdict=verdict), choice)
    return log


def test_devices_and_a_stopped_node_name_the_same_groups():
    live = heard(own_plan())
    done = {"state": DeviceState.FINISHED, "round": 4, "verdict_round": 4}
    reports = [
        DeviceReport(index=told.index, verdict=told.verdict, partners=told.partners, **done)
        for told in live.verdicts()
    ]
    for said in map(said_of, (live, log_of(live.plan, reports, is_current=False))):
        assert said.summary["learn_together"]["groups"] == [[0, 2], [1, 3], [4]]
        assert "it pays to form 2 groups" in said.text
        assert "Group 2: b, d." in said.text
        assert "chance" not in said.text
        assert said.summary["verdicts"]["gain"] == 5, "a shared body is a gain, too"
    assert "Like no other site: &lt;i&gt;e." in groups.bag_section(live.plan, live.bag_groups())


@pytest.mark.parametrize(("site", "company"), [(0, "c"), (4, "others, but only the body")])
def test_a_device_names_its_own_bag(site, company):
    said = said_of(heard(own_plan(), sites=[site]))
    assert f"learned with {company}" in " ".join(said.text.split())
    assert "learn_together" not in said.summary


def test_only_a_test_of_gain_claims_that_groups_pay():
    assert "does not test whether that pays" in heard(own_plan("cfl")).bag_groups().answer
    assert heard(own_plan("fedavg")).bag_groups() is None
    assert heard(site_plan(NAMES)).bag_groups() is None


def test_early_bags_and_absent_devices_tell_nothing():
    assert groups_of_bags(own_plan(), [LastBag(0, 1, ()), LastBag(1, 1, ())]) is None
    bags = [LastBag(0, 8, (1,)), LastBag(1, 8, (0,)), LastBag(2, 4, (0, 1))]
    assert groups_of_bags(own_plan(), bags).groups == ((0, 1),)


@pytest.mark.parametrize(("with_borders", "said"), [(2, "No conflict"), (3, "no clear groups")])
def test_borders_that_form_no_groups_are_not_reported_as_no_conflict(with_borders, said):
    bags = [
        LastBag(i, 8, (*{*range(5)} - {i},), differ="labels" if i < with_borders else None)
        for i in range(5)
    ]
    assert said in groups_of_bags(own_plan(), bags).answer


def reported(bags, stopped=(), apart=None, method="auto"):
    """Return the groups at a node. Without `apart`, the devices have told no condition."""
    reports = [
        DeviceReport(
            index=index,
            state=DeviceState.LEFT if index in stopped else DeviceState.ALIVE,
            verdict=GAIN,
            verdict_round=4,
            partners=bag,
            condition=apart and ToldCondition(apart=apart[index]),
        )
        for index, bag in enumerate(bags)
    ]
    formed = log_of(own_plan(method), reports).bag_groups()
    return formed and formed.groups


@pytest.mark.parametrize("method", ["auto", "panm-loss", "cfl"])
def test_an_absence_parts_no_group(method):
    assert reported([(), (0,)], stopped=[1], method=method) == ((0, 1),)
    assert reported([(1,), (0,), (0, 1)], stopped=[2], method=method) == ((0, 1, 2),)
    assert reported([(1,), (0,), (), (2,)], stopped=[3], method=method) == ((0, 1), (2, 3))
    assert reported([(), ()], stopped=[1], method=method) is None


def test_only_a_device_that_has_tested_another_is_apart_from_it():
    assert reported([(), ()], apart=[(), ()]) is None
    assert reported([(), ()], apart=[(1,), ()], stopped=[1]) == ((0,), (1,))
    newcomer = [(1,), (0,), (0, 1)]
    assert reported(newcomer, apart=[(), (), ()]) == ((0, 1, 2),)
    assert reported(newcomer, apart=[(2,), (2,), ()]) == ((0, 1), (2,))
    assert reported([(1,), (0,), (3,), (2,)], apart=[()] * 4) is None


def test_one_round_has_no_search_for_groups():
    plan = own_plan().model_copy(update={"rounds": 1})
    assert groups_of_bags(plan, [LastBag(0, 1, (1,)), LastBag(1, 1, (0,))]) is None


@pytest.mark.parametrize("sites", [range(5), [0]])
def test_status_names_the_remedy_for_the_loss_of_a_bare_method(sites):
    assert said_of(heard(own_plan("cfl"), LOSS, sites)).text.count("final.blend") == 1
    assert "final.blend" not in said_of(heard(own_plan("cfl"), GAIN, sites)).text
    assert "final.blend" not in said_of(heard(own_plan(), LOSS, sites)).text


@pytest.mark.parametrize(
    ("keys", "remedy"),
    [
        ({}, "plan={'final.blend': True}, or methods='auto'"),
        ({"final": {"blend": False}}, "plan={'final.blend': True}"),
        ({"task": {"kind": "custom"}}, "plan={'training.fine_tune': 3}"),
        ({"lora": {"rank": 2}}, "plan={'training.fine_tune': 3}"),
    ],
)
def test_the_remedy_is_one_that_the_plan_allows(keys, remedy):
    (line,) = remedy_lines(own_plan("cfl", **keys), [PeerVerdict(0, LOSS, ())], is_trial=True)
    assert f"With {remedy}, each" in for_python(line, ["methods"])


def test_a_site_that_has_fallen_back_and_is_left_out_is_in_no_group():
    plan = own_plan()
    members = {0: (1, 2), 1: (0, 2), 2: (0, 1), 3: (0, 1, 2)}
    bags = [LastBag(site, 100, bag) for site, bag in members.items()]
    fallen_back = {3: GAIN.model_copy(update={"parts": {"network": 1.0}})}
    assert groups_of_bags(plan, bags, fallen_back).groups == ((0, 1, 2), (3,))
    brought = GAIN.model_copy(update={"parts": {"initial": 1.0}, "own_parts": {"initial"}})
    together = [LastBag(site, 100, tuple({0, 1, 2} - {site})) for site in range(3)]
    assert groups_of_bags(plan, together, dict.fromkeys(range(3), brought)).groups == ((0, 1, 2),)
