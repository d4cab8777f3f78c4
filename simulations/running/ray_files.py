"""Decides which files of a user's folder go to the nodes of a Ray cluster.

Ray's own choice would send keys, and drop what .gitignore names without a trace, so that code which
looks for such a file would go on without it. Here such a file is *withheld*: nodes know its name,
and a run that reads it is refused.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from peer.errors import UserError
from peer.network.security.ticket import PREFIX
from peer.storage.run_directory import METRICS, PLAN
from simulations.running.run import SITES, STATES

RAYIGNORE = ".rayignore"
MOST_BYTES = 250_000_000
"""[choice] The head keeps the folder in memory, and each run copies it. Ray takes twice as much."""
MOST_FILES = 100_000
"""[choice] Sent or withheld."""
_KEY_BYTES = 16_384
_OF_TOOLS = re.compile(r"__pycache__|(site|dist)-packages|node_modules|\.(git|hg|tox|\w*cache)")
_BUILT = re.compile(r"(\.egg-info(/[^/]+)?|\.so|/_version\.py)$")
"""What an editable installation leaves in a project: git ignores it, and imports read it."""
_SECRET_NAME = re.compile(
    r".*\.(pem|key|p12|pfx|env|ticket|token|secret)|kaggle\.json|kubeconfig"
    r"|(.*[-_.])?(secrets?|credentials?|passwords?|token|api[-_]?keys?)(\.(txt|json|toml|ya?ml))?",
    re.IGNORECASE,
)
_SECRET_TEXT = re.compile(rf"-----BEGIN [A-Z ]*PRIVATE KEY|{PREFIX}[a-z0-9]{{40}}".encode())


class _Rule(NamedTuple):
    """A line of an ignore file in a folder."""

    folder: Path
    line: str
    pattern: re.Pattern[str]

    @property
    def excludes(self) -> bool:
        return not self.line.startswith("!")

    def names(self, file: Path) -> bool:
        """Tell whether it has the very path of a file, and no pattern or folder."""
        return self.folder / self.line.lstrip("!/") == file


@dataclass
class Selection:
    """The sizes of the files that are `sent`, and why others are `withheld`, by absolute paths.

    `read_here` are the files and folders of data that this machine reads for the nodes.
    """

    read_here: Collection[Path] = ()
    sent: dict[Path, int] = field(default_factory=dict)
    withheld: dict[Path, str] = field(default_factory=dict)
    folders: set[Path] = field(default_factory=set)

    def add(self, root: Path) -> None:
        """Add a folder. Raises UserError if it is too large, or plainly more than a project."""
        if Path.home().resolve().is_relative_to(root) and not (root / RAYIGNORE).exists():
            raise UserError(
                f"--ray would send all of {root} to the nodes",
                f"work in your project's own folder, or list what stays here in {RAYIGNORE}",
            )
        self._walk(root, "", [], [])
        if len(self.sent) + len(self.withheld) > MOST_FILES:
            counts = dict.fromkeys([*self.sent, *self.withheld], 1)
            raise _too_large(root, f"{MOST_FILES:,} files", counts)
        if sum(self.sent.values()) > MOST_BYTES:
            raise _too_large(root, f"{MOST_BYTES // 10**6} MB", self.sent)

    def add_module(self, file: Path, root: Path) -> None:
        """Add a file below `root` without which no run could begin, whatever ignores it."""
        self.folders.update(folder for folder in file.parents if folder.is_relative_to(root))
        self._add_file(file, "", is_named=True)

    def _walk(self, folder: Path, inherited: str, of_git: list[_Rule], of_ray: list[_Rule]) -> None:
        self.folders.add(folder)
        of_git = of_git + _rules_in(folder / ".gitignore")
        of_ray = of_ray + _rules_in(folder / RAYIGNORE)
        for path in sorted(folder.iterdir()):
            if len(self.sent) + len(self.withheld) > MOST_FILES:
                return
            if not os.access(path, os.R_OK) or _is_no_input(path):
                continue
            wish = _last_match(of_ray, path)
            if wish and wish.excludes:
                continue
            reason = "" if wish else inherited or self._why_withheld(path, of_git)
            if path.is_dir():
                self._walk(path, reason, of_git, of_ray)
            elif path.is_file():
                self._add_file(path, reason, is_named=bool(wish and wish.names(path)))

    def _add_file(self, file: Path, reason: str, *, is_named: bool) -> None:
        if not (reason or is_named) and _may_be_secret(file):
            reason = "it may hold a secret"
        if reason:
            self.withheld[file] = reason
        else:
            self.withheld.pop(file, None)  # an app may lie in a folder that is withheld
            self.sent[file] = file.stat().st_size

    def _why_withheld(self, path: Path, of_git: Sequence[_Rule]) -> str:
        if path.name.startswith("."):
            return "it is hidden"
        if path in self.read_here:
            return "this machine reads --data"
        if path.is_dir() and _is_run_or_state(path):
            return "it belongs to a run or a state"
        rule = None if _BUILT.search(str(path)) else _last_match(of_git, path)
        return ".gitignore names it" if rule and rule.excludes else ""


def _rules_in(file: Path) -> list[_Rule]:
    from ray._private.thirdparty.pathspec.patterns import GitWildMatchPattern

    lines = file.read_text("utf-8", "replace").splitlines() if file.is_file() else []
    patterns = ((line.strip(), GitWildMatchPattern(line).regex) for line in lines)
    return [_Rule(file.parent, line, pattern) for line, pattern in patterns if pattern]


def _last_match(rules: Sequence[_Rule], path: Path) -> _Rule | None:
    text = f"{path}/" if path.is_dir() else str(path)
    for rule in reversed(rules):
        if rule.pattern.match(text.removeprefix(str(rule.folder)).lstrip("/")):
            return rule
    return None


def _is_no_input(path: Path) -> bool:
    """Tell whether it is a tool's folder, an environment, a study, or a link that makes a loop."""
    if not path.is_dir():
        return False
    is_environment = (path / "pyvenv.cfg").exists() or (path / "conda-meta").exists()
    is_study = any(path.glob(f"cells/*/{PLAN}"))
    is_loop = path.is_symlink() and any(map(path.samefile, path.parents))
    return bool(_OF_TOOLS.fullmatch(path.name)) or is_environment or is_study or is_loop


def _is_run_or_state(folder: Path) -> bool:
    has_code = any(folder.glob("*.py"))
    return not has_code and any((folder / name).exists() for name in (METRICS, SITES, *STATES))


def _may_be_secret(file: Path) -> bool:
    if _SECRET_NAME.fullmatch(file.name):
        return True
    facts = file.stat()
    if facts.st_size > _KEY_BYTES:
        return False
    # panmesh writes its secrets for their owner alone. Under a strict umask code is so, too.
    is_private = not facts.st_mode & 0o077 and file.suffix != ".py"
    return is_private or bool(_SECRET_TEXT.search(file.read_bytes()))


def _too_large(root: Path, limit: str, amounts: dict[Path, int]) -> UserError:
    totals: Counter[str] = Counter()
    for path, amount in amounts.items():
        if path.is_relative_to(root):
            totals[path.relative_to(root).parts[0]] += amount
    ((largest, _),) = totals.most_common(1)
    return UserError(
        f"{root} has over {limit}, too much to send to the nodes; its largest part is {largest}",
        f"list what stays here in {root / RAYIGNORE}; put large data on every node, and read them "
        "by an absolute path",
    )
