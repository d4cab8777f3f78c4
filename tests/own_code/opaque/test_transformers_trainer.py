"""A Trainer of transformers trains within a step, and goes on after a restart as it would have."""

import numpy as np
import pytest
import torch
from torch.utils.data import StackDataset

from peer.base.logs import collected_warnings
from peer.base.sources import Sources
from peer.learning.build import prepare
from tests.own_code.opaque.programs import plan_for

pytestmark = pytest.mark.ci


def network():
    from transformers import BertConfig, BertForSequenceClassification

    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_attention_heads": 1}
    return BertForSequenceClassification(BertConfig(vocab_size=9, num_hidden_layers=1, **sizes))


def trainer_of(model, texts=None, **options):
    from transformers import Trainer, TrainingArguments

    quiet = {"save_strategy": "no", "report_to": "none", "disable_tqdm": True, "use_cpu": True}
    arguments = TrainingArguments("out", num_train_epochs=1, learning_rate=0.01, **quiet, **options)
    return Trainer(model, arguments, train_dataset=texts)


def kept_on_the_model(model, texts, t):
    if t == 1:
        model.trainer = trainer_of(model, texts)
    model.trainer.train()


def in_bfloat16(model, texts, t):
    trainer_of(model, texts, bf16=True).train()


@pytest.mark.ci("kept_on_the_model")
@pytest.mark.parametrize("step", [kept_on_the_model, in_bfloat16])
def test_a_restart_changes_no_bit_and_nothing_is_reported_as_lost(step, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    texts = StackDataset(input_ids=torch.arange(64).view(16, 4) % 9, labels=torch.arange(16) % 2)
    plan = plan_for(2, "local", task={"metric": "eval_loss", "direction": "min"})
    sources = Sources(
        (texts, texts), network, step=step, evaluate=lambda m, data: trainer_of(m).evaluate(data)
    )
    with collected_warnings() as notes:
        first, second = (prepare(plan, 0, sources=sources)[0] for _ in "12")
        vector = first.fit(first.fit(first.initial(), 1), 2)
        assert np.isfinite(first.evaluate(vector).named["eval_loss"])
        second.restore(first.local_state())
        np.testing.assert_array_equal(second.fit(vector, 3), first.fit(vector, 3))
    assert not notes
