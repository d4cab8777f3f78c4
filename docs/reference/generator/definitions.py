"""A function or a class in Markdown: its signature, its docstring and its members.

They are read from the source, which alone has the docstrings of attributes. As in scikit-learn's
reference, parameters have no annotations: the docstrings give types and shapes.
"""

from __future__ import annotations

import ast
import dataclasses
import inspect
import re
import textwrap
from collections.abc import Collection, Iterator
from enum import Enum
from itertools import pairwise
from typing import Any, NamedTuple

from generator.markup import IncompleteError, listed, paragraph

Function = ast.FunctionDef | ast.AsyncFunctionDef
CODE_WIDTH = 100
LEFT_OUT = (
    r"\[choice\] ",  # a mark for contributors
    # The page's opening states the following once.
    r" *>>> from panmesh import .*\n",
    r"\s+Raises\s+UserError(?:[^.]|\.\S)*\.",
    r"\n    UserError: .*(?:\n        .*)*",
    r"\n\nRaises:(?=\n\n|\Z)",  # a section that this has left empty
)
"""The patterns that are taken out of a docstring, in this order."""
SECTION = re.compile(r"([A-Z][a-z]+):\n(.*)", flags=re.S)


class Selection(NamedTuple):
    """What to show of a function or a class."""

    members: Collection[str] | None
    """The members of a class; None for all that are public."""
    only_named: Collection[str]
    """The members that get no description."""
    summarised: Collection[str]
    """The members, or its own name, whose docstrings lose their later paragraphs."""


def described(thing: Any, selection: Selection) -> Iterator[str]:
    """Yield the blocks of a function or a class. Raises IncompleteError."""
    (node,) = ast.parse(inspect.getsource(thing)).body
    docstring = ast.get_docstring(node)
    if not docstring:
        raise IncompleteError(f"{node.name} has no docstring")
    if node.name in selection.summarised:
        docstring = summary_of(docstring)
    if isinstance(node, Function):
        yield call_block(node.name, parameters_of(node), returned(node))
    # A list of attributes has the fields already.
    elif "Attributes:" not in docstring and (parameters := constructor_of(thing, node)):
        yield call_block(node.name, parameters)
    yield from docstring_blocks(docstring)
    if isinstance(node, ast.ClassDef):
        yield from member_blocks(thing, node, selection)


def member_blocks(kind: type, node: ast.ClassDef, selection: Selection) -> Iterator[str]:
    """Yield the list of a class's members, and a sentence about those that are only named."""
    members = [*members_of(kind, node)]
    if selection.members is not None:
        missing_names = {*selection.members} - {name for name, *_ in members}
        members = [*inherited_members(kind, missing_names), *members]
    items = []
    only_named = []
    for name, usage, docstring in members:
        is_shown = not name.startswith("_")
        if selection.members is not None:
            is_shown = name in selection.members
        if name in selection.only_named:
            only_named.append(name)
        elif name in selection.summarised:
            items.append(member_item(usage, summary_of(docstring)))
        elif is_shown:
            items.append(member_item(usage, docstring))
    yield "\n".join(items).rstrip()
    if only_named:
        yield paragraph(f"It also has {listed(only_named)}.")


def summary_of(docstring: str) -> str:
    """Return a docstring's first paragraph, with its arguments and examples."""
    first, *rest = docstring.split("\n\n")
    sections = [block for block in rest if block.startswith(("Args:", "Example"))]
    return "\n\n".join([first, *sections])


def parameters_of(function: Function) -> str:
    """Return a function's parameters with their defaults, without self and cls."""
    for node in ast.walk(function.args):
        if isinstance(node, ast.arg):
            node.annotation = None
    return re.sub(r"^(self|cls)(, |$)", "", ast.unparse(function.args))


def returned(function: Function) -> str:
    """Return the end of a signature, "" where the type of the result would tell nothing."""
    kind = ast.unparse(function.returns) if function.returns else "None"
    return "" if re.search(r"^None$|\b(Any|Callable)\b", kind) else f" -> {kind}"


def constructor_of(kind: type, node: ast.ClassDef) -> str:
    """Return the parameters by which a class is called, if it defines any."""
    for member in node.body:
        if isinstance(member, Function) and member.name in ("__init__", "__new__"):
            return parameters_of(member)
    if not (dataclasses.is_dataclass(kind) or issubclass(kind, tuple)):
        return ""
    taken = inspect.signature(kind).parameters
    parameters = []
    for member in node.body:
        name = member.target.id if isinstance(member, ast.AnnAssign) else ""
        if name not in taken or name.startswith("_"):
            continue
        if taken[name].kind is inspect.Parameter.KEYWORD_ONLY and "*" not in parameters:
            parameters.append("*")
        parameters.append(name)
        if (default := taken[name].default) is not inspect.Parameter.empty:
            is_field = isinstance(member.value, ast.Call)
            parameters[-1] += f"={repr(default) if is_field else ast.unparse(member.value)}"
    return ", ".join(parameters)


def call_block(name: str, parameters: str, end: str = "") -> str:
    """Return a signature as code."""
    indent = " " * (len(name) + 1)
    text = textwrap.fill(
        f"{name}({parameters}){end}", CODE_WIDTH, subsequent_indent=indent, break_on_hyphens=False
    )
    return f"```text\n{text}\n```"


def members_of(kind: type, node: ast.ClassDef) -> Iterator[tuple[str, str, str]]:
    """Yield the name, the usage and the docstring of each method and documented attribute."""
    for member, following in pairwise([*node.body, None]):
        match member, following:
            case ((ast.FunctionDef() | ast.AsyncFunctionDef()), _):
                yield member.name, usage_of(member, node.name), ast.get_docstring(member) or ""
            case (
                (ast.AnnAssign(target=ast.Name(name)) | ast.Assign(targets=[ast.Name(name)])),
                ast.Expr(ast.Constant(str(text))),
            ):
                yield name, name, inspect.cleandoc(text)
            case ast.Assign(targets=[ast.Name(name)]), _ if issubclass(kind, Enum):
                yield name, name, ""


def inherited_members(kind: type, names: set[str]) -> Iterator[tuple[str, str, str]]:
    """Yield what `members_of` does, for the `names` that a class has from its bases."""
    for base in kind.__mro__[1:]:
        if names & vars(base).keys():
            (node,) = ast.parse(inspect.getsource(base)).body
            yield from (member for member in members_of(base, node) if member[0] in names)


def usage_of(method: Function, owner: str) -> str:
    """Return how a method or a property of the class `owner` is used."""
    decorators = " ".join(map(ast.unparse, method.decorator_list))
    if "property" in decorators:
        return method.name
    name = f"{owner}.{method.name}" if "classmethod" in decorators else method.name
    usage = f"{name}({parameters_of(method)})"
    return f"await {usage}" if isinstance(method, ast.AsyncFunctionDef) else usage


def member_item(usage: str, docstring: str) -> str:
    """Return a member as an item of a list, with further blocks of its docstring indented."""
    first, *rest = docstring_blocks(docstring)
    item = paragraph(f"`{usage}`: {first}" if first else f"`{usage}`", "- ")
    if not rest:
        return item
    return "\n\n".join([item, *(textwrap.indent(block, "    ") for block in rest)]) + "\n"


def docstring_blocks(docstring: str) -> Iterator[str]:
    """Yield a docstring's paragraphs as they are, its examples as code, and sections as lists."""
    for pattern in LEFT_OUT:
        docstring = re.sub(pattern, "", docstring)
    for block in docstring.split("\n\n"):
        section = SECTION.fullmatch(block)
        text = textwrap.dedent(section[2] if section else block)
        if section and not section[1].startswith("Example"):
            yield f"{section[1]}:"
            entries = re.split(r"\n(?=[\w*, ]+(?<! ): )(?! )", text)
            named = (re.sub(r"^([\w*]+(?:, \w+)*): ", r"`\1`: ", entry) for entry in entries)
            yield "\n".join(paragraph(entry, "- ") for entry in named)
        elif ">>> " in text:
            prose, prompt, code = text.partition(">>> ")
            yield f"{prose}\n```pycon\n{prompt}{code}\n```".lstrip()
        else:
            yield text if section else block
