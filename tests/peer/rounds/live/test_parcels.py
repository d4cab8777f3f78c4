"""A vector between a peer and its coordinator arrives whole, or the receiver refuses it."""

import numpy as np
import pytest

from peer.base.condition import Condition
from peer.errors import ProtocolError, UnreachableError
from peer.network.wire.messages import Fetch
from peer.plan import Plan
from peer.rounds.feedback import ErrorFeedback
from peer.rounds.live.parcels import Expected, Offer, Parcels

PLAN = Plan(n=2, method="fedavg", central={"quantisation": 2.0})
SIZE = 60_000
BASE, STEP = np.random.default_rng(0).standard_normal((2, SIZE), np.float32)
SENT = ErrorFeedback(PLAN, SIZE - 5).sent(2, BASE + STEP / 100, BASE)
REQUEST = Fetch(round=2, number=0)


class Sender:
    """Answers with `SENT`, and loses the answers whose numbers are `lost`."""

    def __init__(self, lost=()):
        self.parcels = Parcels(PLAN, Condition())
        self.offer = Offer(PLAN, SENT)
        self.sizes = []
        self._lost = lost
        self._envelope = {"sender": "1" * 32}

    async def ask(self, request, _):
        request = request.model_copy(update=self._envelope)
        reply, chunks = self.parcels.answer(request, self.parcels.begun(request) or self.offer)
        self.sizes.append(sum(map(len, chunks)))
        if len(self.sizes) in self._lost:
            raise UnreachableError("the link is cut")
        return reply, [*chunks]


def fetch(receiver, ask, base=None):
    return receiver.fetch(0, ask, REQUEST, Expected(SIZE, SIZE - 5, 1e6, base))


@pytest.mark.parametrize("base", [None, BASE, STEP], ids=["none", "same", "other"])
async def test_any_base_gives_the_same_bits_and_only_the_right_one_a_change(base):
    sender = Sender()
    vector = await fetch(Parcels(PLAN, Condition()), sender.ask, base)
    assert vector.tobytes() == SENT.vector.tobytes()
    assert sum(sender.sizes) == (len(SENT.change.content) if base is BASE else 4 * SIZE)


async def test_a_cut_transfer_goes_on_even_after_its_version():
    sender, receiver = Sender(lost={2}), Parcels(PLAN, Condition())
    with pytest.raises(UnreachableError):
        await fetch(receiver, sender.ask)
    assert receiver.is_moving(0, "")
    asked = len(sender.sizes)
    sender.parcels._transfers.note("1" * 32, 1, 2)  # a fast link has asked for all the rest
    sender.parcels.forget()
    sender.offer = None
    assert (await fetch(receiver, sender.ask)).tobytes() == SENT.vector.tobytes()
    assert sum(sender.sizes[asked:]) == 4 * SIZE - sender.sizes[0]
    assert not receiver.is_moving(0, "")


async def test_a_vector_without_its_piece_is_refused():
    async def ask(request, most):
        reply, chunks = await Sender().ask(request, most)
        return reply.model_copy(update={"piece": None}), chunks

    with pytest.raises(ProtocolError, match="which piece"):
        await fetch(Parcels(PLAN, Condition()), ask)


@pytest.mark.parametrize("lie", [{"base": "a" * 32}, {"offset": 1}])
async def test_a_piece_that_was_not_asked_for_is_refused(lie):
    async def ask(request, most):
        reply, chunks = await Sender().ask(request, most)
        return reply.model_copy(update={"piece": reply.piece.model_copy(update=lie)}), chunks

    with pytest.raises(ProtocolError, match="asked for"):
        await fetch(Parcels(PLAN, Condition()), ask, BASE)
