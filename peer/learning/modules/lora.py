"""A base with a LoRA adapter, as a torch module whose only parameters are the adapter's.

E. J. Hu et al., "LoRA: Low-rank adaptation of large language models", 2022. PEFT makes the layers.
The base is no submodule: so it is in no vector, checkpoint or export, and a process holds it once.
"""

from __future__ import annotations

import copy
import math
import re
import tempfile
import warnings
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final, Self, cast

import torch
from torch import Tensor, nn

from peer.base.files.atomic import OWNER_ONLY
from peer.base.files.user_files import unwritable, write_output
from peer.base.rng import GLOBAL_RNG, Purpose, generator
from peer.base.user_code import user_code_errors
from peer.data.pretrained import library
from peer.data.pretrained.base import Base
from peer.data.pretrained.files import CONFIG, settings_in
from peer.errors import UserError
from peer.learning.modules.calling import InParts

TOKENS_AT_ONCE: Final = 512
IMAGES_AT_ONCE: Final = 8
"""[choice] Of one forward pass. The logits of 512 tokens are 100 MB with GPT-2's vocabulary."""
_LIKE_LENGTH: Final = 0.7
"""[choice] Texts share a pass if they have this share of the tokens of its longest one."""
NEW_TOKENS: Final = 32
"""[choice] Tokens by which a prediction continues a text, at most."""
ADAPTER_FILES: Final = ("adapter_config.json", "adapter_model.safetensors")
_HEADS: Final = ("classifier", "score", "pre_classifier")
_NEW = re.compile(r"(^|\.)(classifier|score|pre_classifier|classification_head|pooler)\.")
"""Layers that a base may lack, and that are then trained whole."""
_OF_PEFT = re.compile(r"^base_model\.model\.|\.modules_to_save|\.default(?=\.|$)")


class Adapted(InParts):
    """`Tokens` or `Pixels` [m, ...] -> logits [m, outputs]; without `outputs`, a causal
    language model's negative log-likelihood of each text [m, 1], in nats.

    `loader`: the class of transformers that the adapter belongs on. [choice] The base always
    computes as in evaluation: its dropout is off, and its running statistics stay.
    """

    def __init__(self, base: Base, outputs: int | None, seed: int) -> None:
        """Raises UserError for a base that cannot take this adapter."""
        super().__init__()
        self._base, self._outputs, self._text = base, outputs, base.card.reads == "text"
        self.at_once = (
            max(1, TOKENS_AT_ONCE // base.tokeniser.length) if self._text else IMAGES_AT_ONCE
        )
        kind = "SequenceClassification" if self._text else "ImageClassification"
        self.loader = f"AutoModelFor{'CausalLM' if outputs is None else kind}"
        # PEFT draws weights that are replaced below.
        with GLOBAL_RNG, torch.random.fork_rng(devices=[]):
            self._hidden = (self._wrapped(),)
        rng = generator(seed, Purpose.INITIAL_WEIGHTS)
        named = sorted(self._peft.named_parameters())
        for name, tensor in ((_OF_PEFT.sub("", n), p) for n, p in named if p.requires_grad):
            # [choice] B is zero, as in the paper; A and the head are uniform, as in torch's Linear.
            # We draw them: w_0 must not depend on the versions of libraries.
            bound = 1 / math.sqrt(tensor[0].numel())
            tensor.data = torch.tensor(
                rng.uniform(-bound, bound, tensor.shape), dtype=torch.float32
            )
            if tensor.ndim == 1 or re.search(r"lora_B|lora_embedding_A", name):
                tensor.data.zero_()
            _register(self, name, tensor)
        self._peft.to(self._peft.device)  # an earlier adapter may have moved the shared weights
        self.has_sizes = self._text and self._ignores_padding()
        if self._text and not self.has_sizes:
            self.at_once = 1

    def parts_of(self, x: Tensor, /) -> Sequence[Tensor]:
        """See `InParts`. A pass is padded to its longest text, so it gets texts of like length."""
        lengths, left = (x > 0).sum(dim=1).cpu().sort(descending=True, stable=True)
        parts = []
        while len(left):
            longest = int(lengths[0])
            is_alike = lengths >= _LIKE_LENGTH * longest
            count = min(int(is_alike.sum()), max(1, TOKENS_AT_ONCE // max(1, longest)))
            parts.append(left[:count])
            lengths, left = lengths[count:], left[count:]
        return parts

    def _ignores_padding(self) -> bool:
        """Tell whether a text gives the same outputs alone and beside a longer one. Some bases
        have no mask of attention. Raises UserError for one that draws random numbers."""
        tokeniser, title = self._base.tokeniser, self._base.card.title
        texts = [torch.tensor(tokeniser.ids(text)) + 1.0 for text in ("a the", 4 * "the a ")]
        pair = nn.utils.rnn.pad_sequence(texts, batch_first=True).to(self._peft.device)
        with GLOBAL_RNG, torch.random.fork_rng(devices=[]), torch.no_grad():
            with user_code_errors(f"{title} cannot read a text"):
                alone, again, beside = (self(x)[0] for x in (pair[:1], pair[:1], pair))
            if not torch.allclose(alone, again, atol=1e-4, equal_nan=True):
                raise UserError(
                    f"{title} gives one text other outputs each time",
                    "take a model that draws no random numbers in evaluation",
                )
        return torch.allclose(alone, beside, rtol=1e-3, atol=1e-3)

    @property
    def _peft(self) -> Any:
        return self._hidden[0]

    def _wrapped(self) -> Any:
        """Return PEFT's model around a copy of the base that shares all its weights."""
        card, folder, outputs = self._base.card, self._base.folder, self._outputs
        assert card.lora is not None
        config = {} if outputs is None else {"num_labels": outputs}
        if outputs is None and not _is_causal(self._base):
            raise UserError(
                f"{card.title} is no causal language model",
                "take one that predicts the next token, such as hf:distilbert/distilgpt2",
            )
        shared, lacking = library.load_model(card, folder, self.loader, **config)
        if needed := {name for name in lacking if not _NEW.search(name)}:
            raise library.lacks_weights(card, needed)
        with library.loading(card.title) as transformers:
            import peft

            tensors = (*shared.parameters(), *shared.buffers())
            model = copy.deepcopy(shared, {id(tensor): tensor for tensor in tensors})
            if outputs is None:  # the base's generation_config.json is no part of its digest
                model.generation_config = transformers.GenerationConfig()
        text_config = model.config.get_text_config()
        self._lacked_pad = self._text and getattr(text_config, "pad_token_id", None) is None
        if self._lacked_pad:
            text_config.pad_token_id = model.config.pad_token_id = self._base.tokeniser.pad
        new = {name[: found.end() - 1] for name in lacking if (found := _NEW.search(name))}
        heads = sorted(new | {name for name in _HEADS if outputs and hasattr(model, name)})
        hint = "lora.targets are ends of the names of its layers, as print(model) shows them"
        with warnings.catch_warnings(), user_code_errors(f"{card.title} takes no adapter", hint):
            warnings.simplefilter("ignore")  # of settings that PEFT corrects by itself
            settings = peft.LoraConfig(
                r=int(card.lora.rank or 0),
                lora_alpha=card.lora.alpha,
                target_modules=[*card.lora.targets] or _usual_targets(model, heads),
                modules_to_save=heads or None,
                task_type="CAUSAL_LM" if outputs is None else None,
            )
            wrapped = peft.get_peft_model(model, settings).eval()
        settings.base_model_name_or_path = card.name or card.folder
        settings.revision = card.options.revision
        return wrapped

    def _apply(self, fn: Callable[[Tensor], Tensor], recurse: bool = True) -> Self:
        """Let `to` move the base, too."""
        self._peft._apply(fn, recurse)
        return self

    def forward(self, x: Tensor) -> Tensor:
        """Return the outputs [m, k]."""
        model = self._peft.get_base_model()
        if not self._text:
            options = library.image_options(model, self._base.card)
            return cast(Tensor, model(pixel_values=x, **options).logits)
        if not (x[:, 0] > 0).all():  # the blank inputs of a trial; T5 needs its mark of the end
            empty = torch.tensor(self._base.tokeniser.ids("")).to(x) + 1
            empty = nn.functional.pad(empty, (0, x.shape[1] - len(empty)))
            x = torch.where(x[:, :1] > 0, x, empty)
        present = x > 0
        length = int(present.sum(dim=1).max())
        present = present[:, :length]
        pad = model.config.get_text_config().pad_token_id
        ids = torch.where(present, x[:, :length].long() - 1, pad)
        if self._outputs is not None:
            return cast(Tensor, model(input_ids=ids, attention_mask=present.long()).logits)
        logits = model(input_ids=ids, attention_mask=present.long(), use_cache=False).logits
        following = ids.masked_fill(~present, -100).roll(-1, dims=1)
        following[:, -1] = -100
        each = nn.functional.cross_entropy(
            logits.flatten(0, 1), following.flatten(), reduction="none"
        )
        return each.view_as(ids).sum(dim=1, keepdim=True)

    def continuation(self, x: Tensor) -> str:
        """Return how a language model goes on after the text x [length], token by likeliest
        token."""
        model, tokeniser = self._peft.get_base_model(), self._base.tokeniser
        ids = (x[x > 0].long() - 1).tolist()
        if len(ids) > 1 and ids[-1] == tokeniser.end:
            ids.pop()
        places = getattr(model.config.get_text_config(), "max_position_embeddings", None)
        places = (places or len(ids) + NEW_TOKENS) - (tokeniser.length - tokeniser.most)
        new = min(NEW_TOKENS, places - 1)
        prompt = torch.tensor([ids[max(0, len(ids) + new - places) :]], device=model.device)
        with library.loading(self._base.card.title, "cannot write with") as transformers:
            greedy = transformers.GenerationConfig(
                max_new_tokens=new, do_sample=False, eos_token_id=tokeniser.end,
                pad_token_id=tokeniser.pad,
            )  # fmt: skip
            made = model.generate(prompt, greedy, attention_mask=torch.ones_like(prompt))
        return tokeniser.text(made[0, prompt.shape[1] :].tolist())

    def how_to_load(self) -> str:
        """Return the expression that loads an exported adapter, without panmesh; then a line for
        each thing that its inputs need."""
        card = self._base.card
        more = f", revision={card.options.revision!r}" if card.options.revision else ""
        if self._outputs is not None:
            more += f", num_labels={self._outputs}, ignore_mismatched_sizes=True"
        if self._outputs is not None and self._lacked_pad:  # it finds each text's last token by it
            config, pad = self._peft.get_base_model().config, self._base.tokeniser.pad
            more += (
                f", pad_token_id={pad}"
                if config.get_text_config() is config
                else (f", text_config={{'pad_token_id': {pad}}}")
            )
        base = f"{self.loader}.from_pretrained({card.name or card.folder!r}{more})"
        lines = [f"PeftModel.from_pretrained({base}, FOLDER)"]
        if not self._text and card.options.image_size:
            options = library.image_options(self._peft.get_base_model(), card)
            lines.append(f"give its image processor the arguments {self._base.preprocessor.sizes}")
            lines += [f"give the model the arguments {options}"] * bool(options)
        return "\n".join(lines)

    def save(self, out: Path, card: str) -> None:
        """Write the adapter as a folder that PEFT loads, with the model's `card` as card.json.

        Raises UserError, also for a folder with other content.
        """
        if out.exists() and not (out / ADAPTER_FILES[0]).exists() and (
            out.is_file() or any(out.iterdir())
        ):  # fmt: skip
            raise UserError(f"{out} exists and is no adapter", "name a new folder")
        try:
            out.mkdir(exist_ok=True)
            with tempfile.TemporaryDirectory() as made, library.loading(self._base.card.title):
                # Left to itself, PEFT asks the hub whether the embeddings have changed.
                self._peft.save_pretrained(made, save_embedding_layers=False)
                files = {name: Path(made, name).read_bytes() for name in ADAPTER_FILES}
        except OSError as error:
            raise unwritable(out, error) from None
        for name, content in (files | {"card.json": card.encode()}).items():
            write_output(out / name, content, mode=OWNER_ONLY)


def _is_causal(base: Base) -> bool:
    """Tell whether a base was trained to predict the next token."""
    config = settings_in(base.folder, CONFIG)
    kinds = map(str, config.get("architectures") or ())
    if any(kind.endswith(("ForCausalLM", "LMHeadModel")) for kind in kinds):
        return True
    with library.loading(base.card.title):
        from transformers.models.auto import modeling_auto as known

    # BERT and BART have a causal class, too, for which their weights were not trained.
    kind, causal = str(config.get("model_type")), known.MODEL_FOR_CAUSAL_LM_MAPPING_NAMES
    is_masked = kind in known.MODEL_FOR_MASKED_LM_MAPPING_NAMES
    return kind in causal and not is_masked and not config.get("is_encoder_decoder")


def _usual_targets(model: Any, heads: list[str]) -> list[str] | None:
    """Return the layers to adapt. [choice] None where PEFT knows the model, else all linear ones,
    else all convolutions."""
    from peft.utils.constants import TRANSFORMERS_MODELS_TO_LORA_TARGET_MODULES_MAPPING

    if model.config.model_type in TRANSFORMERS_MODELS_TO_LORA_TARGET_MODULES_MAPPING:
        return None
    others = tuple(f"{name}." for name in (*heads, "lm_head"))
    layers = [(n, part) for n, part in model.named_modules() if not f"{n}.".startswith(others)]
    linear = [name for name, part in layers if isinstance(part, nn.Linear)]
    return linear or [n for n, part in layers if isinstance(part, nn.Conv2d) and part.groups == 1]


def _register(module: nn.Module, name: str, tensor: nn.Parameter) -> None:
    """Make `tensor` the module's parameter of a dotted name."""
    *layers, last = name.split(".")
    for layer in layers:
        if not hasattr(module, layer):
            module.add_module(layer, nn.Module())
        module = module.get_submodule(layer)
    module.register_parameter(last, tensor)
