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
from typing import Any

from generator.markup import IncompleteError, listed, paragraph

Function = ast.FunctionDef | ast.AsyncFunctionDef
CODE_WIDTH = 100
LEFT_OUT = re.compile(r"\[choice\] | *>>> from panmesh import .*\n")
"""A mark for contributors, and the import that the page's opening states once."""
SECTION = re.compile(r"([A-Z][a-z]+):\n(.*)", flags=re.S)


def described(
    thing: Any, members: Collection[str] | None, only_named: Collection[str]
) -> Iterator[str]:
    """Yield the blocks of a function, or of a class with its `members` (None: all public ones)."""
    (node,) = ast.parse(inspect.getsource(thing)).body
    docstring = ast.get_docstring(node)
    if not docstring:
        raise IncompleteError(f"{node.name} has no docstring")
    if isinstance(node, Function):
        yield call_block(node.name, parameters_of(node), returned(node))
    elif parameters := constructor_of(thing, node):
        yield call_block(node.name, parameters)
    yield from docstring_blocks(docstring)
    if isinstance(node, ast.ClassDef):
        items = []
        further = []
        found = [*members_of(thing, node)]
        if members is not None:
            found = [*inherited_members(thing, {*members} - {name for name, *_ in found}), *found]
        for name, usage, text in found:
            is_public = not name.startswith("_") if members is None else name in members
            if name in only_named:
                further.append(name)
            elif is_public:
                items.append(member_item(usage, text))
        yield "\n".join(items).rstrip()
        if further:
            yield paragraph(f"`help()` also describes {listed(further)}.")


def parameters_of(function: Function) -> str:
    """Return a function's parameters with their defaults, without self and cls."""
    for node in ast.walk(function.args):
        if isinstance(node, ast.arg):
            node.annotation = None
    return re.sub(r"^(self|cls)(, |$)", "", ast.unparse(function.args))


def returned(function: Function) -> str:
    """Return the end of a signature, "" where a function returns nothing."""
    kind = ast.unparse(function.returns) if function.returns else "None"
    return "" if kind == "None" else f" -> {kind}"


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
    for block in LEFT_OUT.sub("", docstring).split("\n\n"):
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
