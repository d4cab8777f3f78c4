"""A LoRA on DistilGPT2 that learns a made-up service's way of writing. Each device has a topic."""

import itertools
import logging
import random

import torch
from peft import LoraConfig, PeftModel, get_peft_model
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader
from transformers import AutoModelForCausalLM, AutoTokenizer, BatchEncoding

BASE = "distilbert/distilgpt2"
THINGS = [
    ["pump", "valve", "pipe", "tank", "boiler", "drain"],
    ["router", "cable", "switch", "server", "screen", "modem"],
    ["door", "window", "lift", "roof", "lock", "lamp"],
]
FAULTS = ["is broken", "is noisy", "is too hot", "has stopped"]

for client in ("httpx", "httpx2"):  # or a peer's log has each request to the model hub
    logging.getLogger(client).setLevel(logging.WARNING)


def network() -> PeftModel:
    base = AutoModelForCausalLM.from_pretrained(BASE)
    config = LoraConfig(task_type="CAUSAL_LM", r=4, target_modules=["c_attn"], fan_in_fan_out=True)
    return get_peft_model(base, config)


def loaders(site: int) -> tuple[DataLoader, DataLoader]:
    """Return a device's training and test texts."""
    tokenizer = AutoTokenizer.from_pretrained(BASE)
    tokenizer.pad_token = tokenizer.eos_token
    pairs = itertools.product(THINGS[site], FAULTS)
    texts = [f"The {thing} {fault}. Action: replace the {thing}." for thing, fault in pairs]
    random.Random(site).shuffle(texts)

    def collate(batch: list[str]) -> BatchEncoding:
        tokens = tokenizer(batch, padding=True, return_tensors="pt")
        tokens["labels"] = tokens.input_ids.masked_fill(tokens.attention_mask == 0, -100)
        return tokens

    return (
        DataLoader(texts[:16], 4, shuffle=True, collate_fn=collate),
        DataLoader(texts[16:], 4, collate_fn=collate),
    )


def train(model: PeftModel, loader: DataLoader, _t: int) -> None:
    optimiser = torch.optim.AdamW([own for own in model.parameters() if own.requires_grad], 0.005)
    for batch in loader:
        optimiser.zero_grad()
        model(**batch).loss.backward()
        optimiser.step()


def evaluate(model: PeftModel, loader: DataLoader) -> dict[str, torch.Tensor]:
    """Return the loss of each text, of which the verdict gets its interval."""
    losses = []
    for batch in loader:
        labels = batch["labels"][:, 1:]
        logits = model(batch["input_ids"], attention_mask=batch["attention_mask"]).logits[:, :-1]
        of_tokens = cross_entropy(logits.flatten(0, 1), labels.flatten(), reduction="none")
        losses.append(of_tokens.view_as(labels).sum(1) / (labels >= 0).sum(1))
    return {"loss": torch.cat(losses)}
