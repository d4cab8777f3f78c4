"""Whatever plans an operator serves, a device refuses, or sends no forbidden cell in any byte."""

import random
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import pytest

from panmesh import export_model
from peer.errors import UserError
from peer.runtime.data.changes import Refusals
from peer.storage.start import Start
from peer.storage.state import stored_card
from tests.privacy.devices import has_learned, learned, sent_by, serve_next, start
from tests.privacy.drawn import KEYS, ZIPS, drawn_change, first_plan, seeds, values_of
from tests.support.invited import federation
from tests.support.simulator.light import lighten
from tests.support.wiretap import Wiretap

pytestmark = pytest.mark.simulated

CHANGES = 5
FLOORS = {
    1: [{}],
    2: [{"share": "sums"}, {"share": "sums"}, {}],
    3: [{"epsilon": 8}, {"share": "sums"}, {"share": "sums", "epsilon": 4}, {}],
}
OPTIONS = ["#omit=name", "#omit=NAME|country", "#omit=name&subject=name", "#omit=name&test=0.3"]


def forbidden(plans, floors):
    """Return the canaries that must stay on a device that has been served these plans."""
    canaries = {"canary-name"}  # which its owner omits
    if floors or all("nurse" in plan.table.omit and plan.table.label != "NURSE" for plan in plans):
        canaries.add("canary-nurse")
    has_noise = all(plan.has_noise for plan in plans) or (floors and plans[0].has_noise)
    if floors or has_noise:
        canaries |= {"canary-ssn", *(f'"{code}"' for code in ZIPS)}
    return canaries | ({"canary"} if has_noise else set())


def with_start(plan):
    """Return a plan that starts from the first model, if it asks for a start and that one fits."""
    first = Start.of(Path("first.safetensors"))
    Path("node/start.safetensors").write_bytes(first.content())
    digest = None
    with suppress(UserError):
        first.check(plan)
        digest = plan.start and sha256(first.content()).hexdigest()[:32]
    return plan.model_copy(update={"start": digest})


def test_every_key_can_be_drawn():
    assert [key for key in KEYS if not values_of(key)] == []


@pytest.mark.ci
@pytest.mark.parametrize("seed", seeds(6))
async def test_no_forbidden_canary_leaves(seed, tmp_path, monkeypatch):
    lighten(monkeypatch)
    rng, tap, refused = random.Random(seed), Wiretap(monkeypatch), []
    level = (2, 3, 2, 3, 1)[seed % 5]
    floors, options = rng.choice(FLOORS[level]), rng.choice(OPTIONS)
    plans, story = [first_plan(level)], [level, floors, options]
    outlives = Refusals.outlives

    def note_refusal(refusals, error):
        refused.append(refusals._tried and refusals._tried.digest)
        return outlives(refusals, error)

    def have_finished():
        return all(made.stops[name].done() for name in "abc")

    def has_decided_task():
        return plans[-1].task.infer and not made.directory.plan().task.infer

    def is_settled():
        plan = plans[-1]
        if plan.until != "open":
            return plan.digest in refused or have_finished()
        # One that refuses an encoding does so after the summaries have left. The others then wait.
        return plan.digest in refused or all(has_learned(made, n, plan.generation) for n in "abc")

    monkeypatch.setattr(Refusals, "outlives", note_refusal)
    async with federation(tmp_path, plans[0]) as made:
        start(made, "abc", options, **floors)
        await learned(made, "abc")
        assert (b"canary-ward" in sent_by(tap, "abc")) == (level < 3)  # so the tap would see others
        export_model("a", "first.safetensors")
        for _ in range(CHANGES):
            keys, plan = drawn_change(rng, plans[0])
            story.append(keys)
            print(keys)
            plans.append(await serve_next(made, with_start(plan)))
            await made.until(lambda: is_settled() or has_decided_task())
            if has_decided_task():  # unlike the command, this node does not watch the plan's file
                plans.append(await serve_next(made, made.directory.plan()))
                await made.until(is_settled)
            print("refused" if plans[-1].digest in refused else "learned")
            sent = sent_by(tap, "abc")
            assert {own for own in forbidden(plans, floors) if own.encode() in sent} == set(), story
            card = stored_card(tmp_path / "a")
            assert card is None or "name" in card.left_out, story
            if have_finished():
                break
