"""Options in messages are values, which each front end words."""

import ast
import inspect
import pickle
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from panmesh import simulate_sites, simulate_topology
from peer.base.logs import warn_once
from peer.cli.table_options import in_terms_of_flags
from peer.errors import PanmeshWarning, UserError
from peer.export.python_terms import in_python_terms
from peer.runtime.python.calls import python_call
from peer.settings import PeerSettings
from peer.wording import either, flag, for_python, joined, option, together

ROOT = Path(__file__).parents[2]
ARGUMENTS = ("task", "omit", "site", "overwrite", "standardise")


@pytest.mark.parametrize(
    ("phrase", "command", "python"),
    [
        (flag("task", "regression"), "--task regression", "task='regression'"),
        (flag("task") + " A", "--task A", "`task` A"),
        (flag("overwrite", True), "--overwrite", "overwrite=True"),
        (flag("ray_wait", 3), "--ray-wait 3", "--ray-wait 3"),
        (option("omit", ["a b", "1"]), "#omit=a b|1", "omit=['a b', '1']"),
        (option("omit", "R&D", written="R%26D"), "#omit=R%26D", "omit='R&D'"),
        (
            together([option("group", "a"), option("standardise", False)]),
            "#group=a&standardise=no",
            "site='a', standardise=False",
        ),
        (joined("; ", ["a", "", either("b", python=flag("task"))]), "a; b", "a; `task`"),
    ],
)
def test_a_phrase_is_the_commands_text_and_has_one_for_python(phrase, command, python):
    assert phrase == command
    assert for_python(phrase, ARGUMENTS) == python


def test_an_error_of_another_process_keeps_its_options():
    error = UserError("no column", "add " + option("omit", "a"), option="group", value="b")
    with pytest.raises(UserError) as caught, python_call(ARGUMENTS):
        raise pickle.loads(pickle.dumps(error))
    assert str(caught.value) == "site: no column; add omit='a'"
    assert (caught.value.option, caught.value.value) == ("site", "b")


def test_the_option_at_fault_is_named_once():
    with pytest.raises(UserError) as caught, python_call(ARGUMENTS), python_call(ARGUMENTS):
        raise UserError(flag("task", "x") + " is unknown")
    assert str(caught.value) == "task='x' is unknown"
    assert (caught.value.option, caught.value.value) == ("task", "x")


def test_a_note_of_another_thread_is_worded_for_the_call():
    with (
        pytest.warns(PanmeshWarning, match="^add omit='a'$"),
        python_call(ARGUMENTS),
        ThreadPoolExecutor(1) as pool,
    ):
        pool.submit(warn_once, "add " + option("omit", "a")).result()


@pytest.mark.parametrize(
    "front_end", [lambda: python_call(ARGUMENTS), in_python_terms, in_terms_of_flags]
)
def test_a_users_text_is_never_reworded(front_end):
    text = "its columns are --task X, #omit=a, add #recode=a:b:c"
    with pytest.raises(UserError) as caught, front_end():
        raise UserError(text, text)
    assert caught.value.message == caught.value.hint == text


OUT_OF_REACH = (
    "peer/cli/",
    "peer/observing/",
    "peer/export/serving/json_server.py",
    "peer/runtime/health/diagnosis.py",
    "simulations/running/jobs.py",
    "simulations/running/study.py",
    "simulations/running/launcher.py",
    "simulations/running/ray_",
)
"""Only commands show the messages of these files."""
PLAIN = {
    "address.remedy_for",
    "company.note_listed",
    "consent.command",
    "contacts._take",
    "coordinated._refused",
    "disclosure.readable_names",
    "duplicates._meet",
    "enrolment._SILENCES",
    "enrolment.why_silent",
    "experiment._flags_of_devices",
    "known_table.command",
    "logs.with_usage",
    "plans.SET_N",
    "protection.command",
    "reminder._TEXTS",
    "run_directory.find_runs",
    "server._accept",
    "spec.split_spec",
    "view.misdirected",
}
"""The definitions whose texts go into a log, a file or a reply, or show a command or a spec."""
MENTION = re.compile(r"(?<![\w-])--([a-z][a-z-]*)|(?<=[ (])#[a-z_]+=|^#[a-z_]+=\S* ")
COMMAND = re.compile(r"\b(peer|bootstrap)( init| change| export| inspect)?( --\S+( [^\s,;]+)?)+")
MAKERS = re.compile(r"\b(flag|option|either|together|\w+_option|options_text|adding|recoding)\(")


def raw_mentions(node, module, arguments):
    """Yield the texts that name an option in the command's words alone."""
    match node:
        case ast.Expr(value=ast.Constant()):
            return
        case ast.Call() if re.match(r"log\.|re\.|Field$|either$", ast.unparse(node.func)):
            return
        case (
            ast.FunctionDef(name=name)
            | ast.AsyncFunctionDef(name=name)
            | ast.Assign(targets=[ast.Name(id=name)])
            | ast.AnnAssign(target=ast.Name(id=name))
        ) if f"{module}.{name}" in PLAIN:
            return
        case ast.FormattedValue() if MAKERS.search(ast.unparse(node.value)):
            yield node
        case ast.Constant(value=str(text)) if " " in text:
            names = MENTION.findall(COMMAND.sub("", text))
            if any(not name or name.replace("-", "_") in arguments for name in names):
                yield node
    for child in ast.iter_child_nodes(node):
        yield from raw_mentions(child, module, arguments)


@pytest.mark.quick
def test_no_message_that_python_can_reach_has_a_raw_option():
    of_simulations = {"set", "positive", "omit"}
    for call in (simulate_sites, simulate_topology):
        of_simulations.update(inspect.signature(call).parameters)
    folders = {"peer": {*PeerSettings.model_fields, "import", "positive", "omit", "label"}}
    for name in (
        "experiments/sites",
        "experiments/topology",
        "running",
        "engine",
        "populations",
        "scenarios/spec",
        "scenarios/virtual",
    ):
        folders[f"simulations/{name}"] = of_simulations
    found = [
        f"{file.relative_to(ROOT)}:{node.lineno}"
        for folder, arguments in folders.items()
        for file in (ROOT / folder).rglob("*.py")
        if not file.relative_to(ROOT).as_posix().startswith(OUT_OF_REACH)
        for node in raw_mentions(ast.parse(file.read_text("utf-8")), file.stem, arguments)
    ]
    assert not found, f"add flag() or option() of peer.wording to the text by +, in {found}"
