"""A site counts by the samples that its loader really gives, in whatever form."""

import itertools

import pytest
import torch
from torch.utils import data

from peer.learning.opaque.counting import samples_given
from tests.own_code.opaque.programs import federation, last_scores, loader, site

SAMPLES = loader(50, 0).dataset
X, Y = SAMPLES.tensors
VALIDATION = loader(24, 1)
GRAPH = {"x": X, "edges": torch.zeros(2, 99), "y": Y, "train_mask": torch.arange(50) < 7}


class Pairs:
    """A batch sampler that counts its epochs."""

    epochs = 0

    def __iter__(self):
        self.epochs += 1
        return iter([[0, 1], [2, 3], [4, 5]])


class Endless:
    def __iter__(self):
        return itertools.repeat(0)


class Stream:
    def __init__(self, count):
        self.count = count

    def __iter__(self):
        return iter(loader(self.count, 0))


def batched(**options):
    return data.DataLoader(SAMPLES, **options)


FORMS = {
    "plain": (batched(batch_size=8), 50),
    "drop_last": (batched(batch_size=8, drop_last=True), 48),
    "subset": (batched(sampler=data.SubsetRandomSampler(range(9))), 9),
    "weighted": (batched(sampler=data.WeightedRandomSampler([1] * 50, 80)), 80),
    "batch sampler": (batched(batch_sampler=Pairs()), 6),
    "batches as samples": (batched(sampler=Pairs(), batch_size=None), 6),
    "endless": (batched(sampler=Endless()), 50),
    "with validation": ((batched(), VALIDATION), 50),
    "two loaders": ({"labelled": batched(), "others": loader(30, 2)}, 80),
    "list of batches": ([*batched(batch_size=8)], 50),
    "list of samples": ([*SAMPLES], 50),
    "time first": ([(X.T, Y)], 50),
    "arrays": ((X, Y), 50),
    "graph": (GRAPH, 7),
    "graph and mask": ((GRAPH, torch.arange(50) < 11), 11),
}


@pytest.mark.parametrize("form", FORMS)
def test_every_form_has_its_count(form):
    given, count = FORMS[form]
    assert samples_given(given, without=VALIDATION) == count


def test_counting_leaves_a_sampler_as_it_was():
    sampler = Pairs()
    samples_given(batched(batch_sampler=sampler))
    assert sampler.epochs == 0


class Batches(Stream, data.IterableDataset):
    def __len__(self):
        return len(loader(self.count, 0))


STREAMS = {
    "plain": Stream,
    "dataset of batches": Batches,
    "loader of such": lambda count: data.DataLoader(Batches(count), batch_size=None),
    "loader of a list": lambda count: data.DataLoader([*Stream(count)], batch_size=None),
}


@pytest.mark.parametrize("make", STREAMS.values(), ids=STREAMS)
def test_streams_are_counted_while_they_are_read(make):
    streams = make(21), make(30)
    population = federation([streams, site(1)], rounds=1)
    scores = last_scores(population)[0]
    assert (population.learners[0].samples, scores.samples, scores.verdict.rows) == (21, 30, 30)
    assert {*map(type, streams)} == {type(make(1))}
