"""Text, cut into windows of words and the word that follows."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from peer.base.files.user_files import text_of
from peer.data.dataset.classes import MAX_CLASSES
from peer.data.dataset.dataset import Array, Samples
from peer.data.dataset.schema import Schema
from peer.data.sources import corpus
from peer.data.sources.spec import Request, whole_number
from peer.data.sources.tables import Tables, own_roles
from peer.data.tables.reading import from_frame, read_prose
from peer.errors import UserError


def read_text(request: Request) -> Samples | Tables:
    """Read items of text, and cut them into windows and the word that follows. A pretrained model
    gets them whole."""
    path, most = Path(request.argument), MAX_CLASSES - 1
    if request.pretrained:
        return _whole_items(path, request)
    if "words" in request.options and "vocabulary" in request.options:
        raise UserError("words= and vocabulary= exclude each other")
    items = corpus.read_items(path, whole_number(request.options, "topic", 1, most))
    if file := request.options.get("vocabulary"):
        vocabulary = corpus.read_vocabulary(Path(file), most)
    else:
        vocabulary = corpus.most_frequent(
            items.words, whole_number(request.options, "words", corpus.WORDS, most)
        )
    length = whole_number(request.options, "window", corpus.WINDOW, corpus.MAX_WINDOW)
    x, y, item = corpus.windows(items.words, vocabulary, length)
    group = None if items.topics is None else [items.topics[i] for i in item.tolist()]
    return Samples((x, y), class_names=vocabulary, group=group, item=item, text=True)


def _whole_items(path: Path, request: Request) -> Tables:
    """Return a table of the items. Their topic is a language model's group, else the label."""
    if own := [key for key in ("words", "window", "vocabulary") if key in request.options]:
        raise UserError(f"a pretrained model has its own tokens, so {own[0]}= has no effect")
    texts, topics = corpus.read_texts(
        path, whole_number(request.options, "topic", 1, MAX_CLASSES), read_prose
    )
    if not texts:
        raise UserError(f"{path} has no text")
    if topics is None and request.labelled:
        raise UserError(
            f"{path} has no labels",
            'give a table with #label=COLUMN, or set task.kind = "language-model" in the plan',
        )
    columns = {"text": texts} | ({} if topics is None else {"topic": topics})
    table = from_frame(columns, str(path), text=[*columns])
    topic = {"label" if request.labelled else "group": topics and "topic"}
    return Tables((table,), own_roles(request, text=("text",), **topic))


def read_prompts(file: Path, schema: Schema) -> Array:
    """Return the last words [m, L] of each line of a text, as token ids."""
    # Lines as in training, lest one becomes two prompts at what Python alone takes for an end.
    lines = corpus.lines_of(text_of(file, "the text"))
    return prompt_inputs([line for line in lines if line.strip()], schema)


def prompt_inputs(texts: Sequence[str], schema: Schema) -> Array:
    """Return the last words [m, L] of each text, as token ids."""
    numbers = {word: number for number, word in enumerate(schema.class_names or ())}
    prompts = [corpus.prompt(text, numbers, schema.shape[0]) for text in texts]
    return np.array(prompts, dtype=np.int32).reshape(len(prompts), *schema.shape)
