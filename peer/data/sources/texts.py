"""Text as samples of a next-word model: words, a vocabulary, and windows of words.

A text file holds one item a line. A CSV file (by its ending) holds one a row: one column is the
item's topic, all others are its text. Words are maximal runs of letters and digits in lower case,
apostrophes inside included; everything else only separates them.
"""

from __future__ import annotations

import io
import re
import unicodedata
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from peer.base.files.user_files import text_of
from peer.data.dataset.classes import MAX_CLASSES
from peer.data.dataset.dataset import Array, Samples
from peer.data.dataset.schema import Schema
from peer.data.sources.spec import Request, whole_number
from peer.data.sources.tabular import Tabular
from peer.data.sources.text_rows import texts_and_topics
from peer.errors import UserError

UNKNOWN = "<unk>"
"""Token 0: every word that the vocabulary lacks. It is no target."""
WORDS = 2000
WINDOW = 10
MAX_WINDOW = 256
MAX_BYTES = 1 << 26
"""Of a text file: what is made of it is some ten times as large."""
MAX_PROMPT_BYTES = 1 << 30
"""Of a text whose lines are to be continued."""
MAX_VALUES = 1 << 28
"""Tokens of all windows together."""

_WORD = re.compile(r"[^\W_]+(?:['\u2019][^\W_]+)*")


class Items(NamedTuple):
    """The words of every item, and its topic, where the file tells it."""

    words: list[list[str]]
    topics: list[str] | None


class Windows(NamedTuple):
    """Samples: token ids int32 [m, L], the next word int64 [m], and the item [m] it is of."""

    x: npt.NDArray[np.int32]
    y: npt.NDArray[np.int64]
    item: npt.NDArray[np.int64]


def tokenise(text: str) -> list[str]:
    """Return the words of a text; an accent is one character with its letter, however stored."""
    return _WORD.findall(unicodedata.normalize("NFC", text.lower()))


def lines_of(text: str) -> Iterator[str]:
    """Yield the lines of a text: they end as on Linux, Windows or old Macs, and nowhere else."""
    yield from io.StringIO(text, newline="")


def read_items(path: Path, topic: int = 1) -> Items:
    """Return the words of `read_texts`. Raises UserError."""
    texts, topics = read_texts(path, topic, partial(text_of, kind="the text"))
    return Items([*map(tokenise, texts)], topics)


def read_texts(
    path: Path, topic: int, read: Callable[[Path], str]
) -> tuple[list[str], list[str] | None]:
    """Return the items of a text file, or those and the topics of a CSV file whose column `topic`
    (from 1) is the topic. `read` returns a file's text. Raises UserError.
    """
    try:
        if (size := path.stat().st_size) > MAX_BYTES:
            raise UserError(
                f"{path} has {size >> 20} MiB, more than {MAX_BYTES >> 20}", "give a part of it"
            )
        lines = lines_of(read(path))
        if path.suffix.lower() != ".csv":
            return [line for line in lines if line.strip()], None
        return texts_and_topics(lines, topic, path)
    except OSError as error:
        raise UserError(f"cannot read {str(path)!r} as text: {error}") from None


def most_frequent(items: Iterable[Sequence[str]], count: int) -> tuple[str, ...]:
    """Return the vocabulary of the `count` most frequent words, by token id; ties by spelling."""
    counts = Counter(word for words in items for word in words)
    ordered = sorted(counts, key=lambda word: (-counts[word], word))
    return (UNKNOWN, *ordered[:count])


def read_vocabulary(path: Path, most: int) -> tuple[str, ...]:
    """Read the vocabulary of a file with one word a line, by token id.

    Raises UserError for what is no word, twice there, or more than `most` words.
    """
    try:
        if path.stat().st_size > MAX_BYTES:
            raise UserError(f"the vocabulary {path} is too large")
    except OSError as error:
        raise UserError(f"cannot read the vocabulary {path}: {error.strerror}") from None
    lines = text_of(path, "the vocabulary", limit=MAX_BYTES).splitlines()
    words = [line.strip() for line in lines if line.strip()]
    if not 1 <= len(words) <= most:
        raise UserError(f"the vocabulary {path} has {len(words)} words, not 1 to {most}")
    for word, times in Counter(words).items():
        if tokenise(word) != [word] or times > 1:
            why = f"{times} times there" if times > 1 else "no word in lower case"
            raise UserError(f"the vocabulary {path}: {word[:40]!r} is {why}", "one word a line")
    return (UNKNOWN, *words)


def encode(words: Sequence[str], numbers: Mapping[str, int]) -> npt.NDArray[np.int32]:
    """Return the token ids of words, given those of the vocabulary; 0 for others."""
    return np.array([numbers.get(word, 0) for word in words], dtype=np.int32)


def windows(items: Sequence[Sequence[str]], vocabulary: Sequence[str], length: int) -> Windows:
    """Return a sample for every word of the vocabulary that `length` words of its item precede.

    Raises UserError when there is none, or too many.
    """
    targets = sum(max(0, len(words) - length) for words in items)
    if targets * length > MAX_VALUES:
        raise UserError(
            f"{targets} windows of {length} words are too many", "give less text, or window=N"
        )
    numbers = {word: number for number, word in enumerate(vocabulary)}
    parts = []
    for item, words in enumerate(items):
        if len(words) > length:
            ids = encode(words, numbers)
            view = np.lib.stride_tricks.sliding_window_view(ids, length + 1)
            known = view[view[:, -1] != 0]
            parts.append((known, np.full(len(known), item)))
    if not sum(len(known) for known, _ in parts):
        raise UserError(f"no item has {length} words and one of the vocabulary after them")
    table = np.concatenate([known for known, _ in parts])
    return Windows(
        np.ascontiguousarray(table[:, :-1]),
        table[:, -1].astype(np.int64),
        np.concatenate([item for _, item in parts]),
    )


def prompt(text: str, numbers: Mapping[str, int], length: int) -> npt.NDArray[np.int32]:
    """Return the last `length` words of a text as token ids [length], given those of all words.

    [choice] A shorter text is filled up in front with unknown words.
    """
    ids = encode(tokenise(text)[-length:], numbers)
    return np.pad(ids, (length - len(ids), 0))


def read_text(request: Request) -> Samples | Tabular:
    """Read items of text, and cut them into windows and the word that follows. A pretrained model
    gets them whole."""
    path, most = Path(request.argument), MAX_CLASSES - 1
    if request.pretrained:
        return Tabular("texts")
    if "words" in request.options and "vocabulary" in request.options:
        raise UserError("words= and vocabulary= exclude each other")
    items = read_items(path, whole_number(request.options, "topic", 1, most))
    if file := request.options.get("vocabulary"):
        vocabulary = read_vocabulary(Path(file), most)
    else:
        count = whole_number(request.options, "words", WORDS, most)
        vocabulary = _stored_vocabulary(request, count) or most_frequent(items.words, count)
    length = whole_number(request.options, "window", WINDOW, MAX_WINDOW)
    x, y, item = windows(items.words, vocabulary, length)
    group = None if items.topics is None else [items.topics[i] for i in item.tolist()]
    return Samples((x, y), class_names=vocabulary, group=group, item=item, text=True)


def _stored_vocabulary(request: Request, count: int) -> tuple[str, ...] | None:
    """Return the words of the stored model, since new text changes which are the most frequent."""
    schema = request.schema
    return schema.class_names if schema and schema.text and schema.classes <= count + 1 else None


def read_prompts(file: Path, schema: Schema) -> Array:
    """Return the last words [m, L] of each line of a text, as token ids."""
    # Lines as in training, lest one becomes two prompts at what Python alone takes for an end.
    lines = lines_of(text_of(file, "the text", limit=MAX_PROMPT_BYTES))
    return prompt_inputs([line for line in lines if line.strip()], schema)


def prompt_inputs(texts: Sequence[str], schema: Schema) -> Array:
    """Return the last words [m, L] of each text, as token ids."""
    numbers = {word: number for number, word in enumerate(schema.class_names or ())}
    prompts = [prompt(text, numbers, schema.shape[0]) for text in texts]
    return np.array(prompts, dtype=np.int32).reshape(len(prompts), *schema.shape)
