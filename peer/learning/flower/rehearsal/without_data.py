"""Lets a ServerApp get past the loading of data that only Flower's server has.

It rewrites copies of the app's files, in the mirror of a dry run. A variable whose statement fails
gets an object that is of no use, so a ServerApp that really needs it still fails.
"""

from __future__ import annotations

import ast
import traceback
from pathlib import Path

_PRINTS = frozenset({"print", "log", "debug", "info", "warning"})


def pass_over_failure(error: BaseException, mirror: Path) -> None:
    """Rewrite the functions in a `mirror` through which an error has passed."""
    lines_by_file: dict[Path, set[int]] = {}
    for frame, line in traceback.walk_tb(error.__traceback__):
        file = Path(frame.f_code.co_filename)
        if file.resolve().is_relative_to(mirror) and file.is_file():
            lines_by_file.setdefault(file, set()).add(line)
    for file, lines in lines_by_file.items():
        tree = ast.parse(file.read_bytes())
        for scope in {_scope_of(tree, line) for line in lines}:
            scope.body = _guarded(scope.body)
        for node in ast.walk(tree):
            if isinstance(node, ast.keyword) and node.arg == "evaluate_fn":
                is_computed = any(isinstance(inner, ast.Call) for inner in ast.walk(node.value))
                if is_computed and not isinstance(node.value, ast.Lambda):
                    node.value = ast.parse("lambda *_, **__: None", mode="eval").body
        file.write_text(ast.unparse(tree), encoding="utf-8")


def _scope_of(tree: ast.Module, line: int) -> ast.Module | ast.FunctionDef:
    functions = [
        node
        for node in ast.walk(tree)
        if isinstance(node, ast.FunctionDef) and node.lineno <= line <= (node.end_lineno or line)
    ]
    return max(functions, key=lambda function: function.lineno, default=tree)


def _guarded(statements: list[ast.stmt]) -> list[ast.stmt]:
    guarded: list[ast.stmt] = []
    for statement in statements:
        if isinstance(statement, ast.If):
            statement.body, statement.orelse = _guarded(statement.body), _guarded(statement.orelse)
        if not _may_fail(statement):
            guarded.append(statement)
            continue
        names = [
            node.id
            for node in ast.walk(statement)
            if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
        ]
        handler = " = ".join([*names, "object()"])
        (attempt,) = ast.parse(f"try: pass\nexcept Exception: {handler}").body
        assert isinstance(attempt, ast.Try)
        attempt.body = [statement]
        guarded.append(attempt)
    return guarded


def _may_fail(statement: ast.stmt) -> bool:
    """Tell whether a statement only sets variables or prints. Any other might change the model."""
    match statement:
        case ast.With(body=body):
            return all(map(_may_fail, body))
        case ast.Expr(value=ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name))):
            return name in _PRINTS
        case ast.Assign() | ast.AnnAssign():
            nodes = [*ast.walk(statement)]
            changes_object = any(
                isinstance(node, ast.Attribute | ast.Subscript) and isinstance(node.ctx, ast.Store)
                for node in nodes
            )
            starts = any(isinstance(node, ast.Attribute) and node.attr == "start" for node in nodes)
            return not (changes_object or starts)
    return False
