"""Only peer/system asks for the system, or uses what one of the systems lacks."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
MODULES = re.compile(r"fcntl|resource|pwd|grp|termios|tty|pty|msvcrt|winreg|_winapi|win32\w+")
NAMES = re.compile(
    r"""
    sys\.platform | os\.name | platform\.(system|platform|uname) | psutil\.[A-Z]+
    | asyncio\.run | .*\.(add_signal_handler|madvise|memory_full_info|cpu_affinity|num_fds)
    | os\.(fsync|fdatasync|link|sched_\w+) | ctypes\.(CDLL|windll) | shlex\.(quote|join)
    """,
    re.VERBOSE,
)
"""mypy for win32 and darwin finds the names that these systems lack altogether."""
PATHS = ("/proc", "/sys/", "/dev/shm", "/dev/fd")


def faults_in(source):
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names=names):
                yield from (name.name for name in names if MODULES.fullmatch(name.name))
            case ast.ImportFrom(module=str(module), names=names):
                imported = (f"{module}.{name.name}" for name in names)
                yield from filter(NAMES.fullmatch, imported)
                yield from filter(MODULES.fullmatch, [module])
            case ast.Attribute(value=ast.Name(id=owner), attr=name):
                yield from filter(NAMES.fullmatch, [f"{owner}.{name}"])
            case ast.Constant(value=str(text)) if text.startswith(PATHS):
                yield text


def unstated_encodings_in(source):
    for node in ast.walk(ast.parse(source)):
        if not isinstance(node, ast.Call) or "encoding" in {word.arg for word in node.keywords}:
            continue
        name = getattr(node.func, "attr", getattr(node.func, "id", ""))
        texts = [word.value for word in node.args if isinstance(word, ast.Constant)]
        is_method = isinstance(node.func, ast.Attribute)
        has_text_mode = any(text in ("r", "w", "a", "x", "r+", "w+", "rt", "wt") for text in texts)
        is_of_archive = is_method and len(node.args) > 1 and name == "open"
        if (
            (name == "read_text" and is_method and not node.args)
            or (name == "write_text" and len(node.args) == 1)
            or (name in ("open", "fdopen") and has_text_mode and not is_of_archive)
            or (name == "open" and not is_method and len(node.args) == 1)
            or (name in ("run", "Popen") and "text" in {word.arg for word in node.keywords})
        ):
            yield ast.unparse(node)


@pytest.fixture(scope="module")
def sources():
    files = [ROOT / "panmesh.py"]
    for package in ("peer", "bootstrap", "simulations"):
        files += (ROOT / package).rglob("*.py")
    return {file.relative_to(ROOT).as_posix(): file.read_text(encoding="utf-8") for file in files}


@pytest.mark.quick
def test_no_other_file_asks_for_the_system(sources):
    others = {name: text for name, text in sources.items() if not name.startswith("peer/system/")}
    assert [(name, fault) for name, text in others.items() for fault in faults_in(text)] == []


@pytest.mark.quick
def test_every_text_file_has_a_stated_encoding(sources):
    assert [(name, call) for name in sources for call in unstated_encodings_in(sources[name])] == []


@pytest.mark.parametrize(
    "source",
    ["import fcntl", "from sys import platform", "x = os.name", "asyncio.run(f())", "'/proc/self'"],
)
def test_a_question_for_the_system_is_noticed(source):
    assert [*faults_in(source)]


@pytest.mark.parametrize("source", ["p.read_text()", "p.write_text(t)", "p.open('a')", "open(p)"])
def test_an_unstated_encoding_is_noticed(source):
    assert [*unstated_encodings_in(source)] == [source]
