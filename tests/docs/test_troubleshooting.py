"""The manual has every exit code, state and finding of the code, and quotes real messages."""

import ast
import re
import signal
from pathlib import Path

import pytest

from peer.base.condition import Cause, Ending
from peer.network.wire.conditions import ToldCondition, ToldNotice
from peer.network.wire.stuck import stuck_causes
from peer.observing.presence import Presence

pytestmark = pytest.mark.quick

ROOT = Path(__file__).parents[2]
PAGES = "".join(
    (ROOT / "docs" / page).read_text(encoding="utf-8")
    for page in ("guides/troubleshooting.md", "reference/status.md", "reference/exit-codes.md")
)
EXITS = ("sys.exit", "os._exit", "typer.Exit", "SystemExit")
KILLED = 128 + signal.SIGKILL
"""The one code that only the system gives."""
INDIRECT = {
    "128 + number": {128 + signal.SIGINT, 128 + signal.SIGTERM},
    "128 + signal.SIGTERM": {128 + signal.SIGTERM},
    "code": set(),  # a fork passes on the code of its command
}


@pytest.fixture(scope="module")
def sources():
    files = (
        file for top in ("peer", "bootstrap", "simulations") for file in (ROOT / top).rglob("*.py")
    )
    return [file.read_text(encoding="utf-8") for file in files]


def rows_under(heading):
    """Return the cells of all rows of the pages' tables whose first column has this heading."""
    tables = re.findall(rf"^\| {heading} \|.*\n\|-.*\n((?:\|.*\n)+)", PAGES, flags=re.M)
    return [line[2:-2].split(" | ") for table in tables for line in table.splitlines()]


def names_under(heading):
    return {name for row in rows_under(heading) for name in re.findall(r"`(.+?)`", row[0])}


def constant(name, source):
    """Return the literal that a module assigns to a name."""
    found = re.search(rf"^{name}(?:: Final)? = (.+)$", source, flags=re.M)
    assert found, f"{name} is no constant of the module that uses it"
    return ast.literal_eval(found[1])


def codes_of(node, source):
    """Return the values that the argument of an exit can have. An unknown form fails the test."""
    if ast.unparse(node) in INDIRECT:
        return INDIRECT[ast.unparse(node)]
    match node:
        case ast.Constant(value=int(code)):
            return {code}
        case ast.Name(id=name):
            return {constant(name, source)}
        case ast.IfExp(body=one, orelse=other):
            return codes_of(one, source) | codes_of(other, source)
        case ast.Call(func=ast.Name(id=name)):
            functions = [own for own in ast.parse(source).body if isinstance(own, ast.FunctionDef)]
            (function,) = (own for own in functions if own.name == name)
            returns = [own for own in ast.walk(function) if isinstance(own, ast.Return)]
            return set().union(*(codes_of(own.value, source) for own in returns))
    pytest.fail(f"which exit codes can {ast.unparse(node)} be?")


def exit_codes(source):
    codes = set()
    if any(f"{name}(" in source for name in EXITS):
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Call) and ast.unparse(node.func) in EXITS:
                for argument in (*node.args, *(keyword.value for keyword in node.keywords)):
                    codes |= codes_of(argument, source)
    return codes


def further_causes(source):
    """Return the causes that a module gives to findings of status, apart from those of `Cause`."""
    if "observing.findings import" not in source and "def findings(" not in source:
        return set()
    literals = re.findall(r'\bFinding\(\s*(?:cause=)?"(.+?)"', source)
    names = re.findall(r"\bFinding\(\s*(?:cause=)?([A-Z_]+),", source)
    return {*literals, *(constant(name, source) for name in names)}


def test_the_page_has_every_exit_code_and_no_other(sources):
    documented = {int(row[0]) for row in rows_under("code")}
    assert documented == {KILLED}.union(*map(exit_codes, sources))


def test_the_page_has_every_finding_and_no_other(sources):
    assert names_under("`cause`") == {*Cause}.union(*map(further_causes, sources))


def test_the_page_has_every_state_with_its_word_and_every_ending():
    assert names_under("`state`") == {*Presence}
    words = {(row[0].strip("`"), row[1]) for row in rows_under("`state`")}
    assert words >= {(state.value, state.word) for state in Presence}
    assert names_under("`ending`") == {*Ending}


def test_the_page_says_which_notices_are_faults_at_once():
    notices = tuple(ToldNotice(cause=cause, since=0) for cause in Cause)
    faults = stuck_causes(None, ToldCondition(notices=notices), 0, has_begun=True)
    documented = {row[0].strip("`") for row in rows_under("`cause`") if row[1] == "yes"}
    assert documented & {*Cause} == {*faults}


def test_the_messages_that_the_guide_explains_are_in_the_code(sources):
    messages = names_under("the message has")
    assert messages
    for message in messages:
        for words in re.split("NAME|ADDRESS", message):
            assert any(words in source for source in sources), message


def test_a_new_exit_code_or_finding_would_be_noticed():
    assert exit_codes("BUSY = 9\nraise typer.Exit(code=BUSY if full else 3)") == {3, 9}
    source = 'from peer.observing.findings import Finding\nOLD: Final = "old"\nFinding(OLD, "")'
    assert further_causes(source) == {"old"}
