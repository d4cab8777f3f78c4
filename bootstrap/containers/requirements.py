"""Reads a project's requirements into lines for pip, without those that the image decides.

pip has no way to overrule a pin, and a pinned torch would bring gigabytes of CUDA. Lines that name
neither such a package nor a file go to pip as they are.
"""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, field
from importlib.metadata import requires, version
from pathlib import Path
from typing import Final

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from peer.base.files.decoding import decode, decode_text
from peer.base.files.user_files import parse_toml
from peer.errors import UserError

NO_FILE: Final = "none"
"""The value of REQUIREMENTS that reads no file."""
MOST_FILES: Final = 100
MOST_BYTES: Final = 4 * 2**20
MOST_LINES: Final = 10_000
"""[choice] These three limits hold for all files of a project together."""
LONGEST: Final = 10_000
"""[choice] Characters of a requirement without its hashes."""
MOST_BRACKETS: Final = 100
"""[choice] Of a requirement. Its marker is parsed by recursion, here and in pip."""
_SHORTER: Final = "list only the packages that your code imports, or check REQUIREMENTS"
_ONE_PACKAGE: Final = "write one package in a line, such as einops or einops>=0.8"
_INCLUDING: Final = ("-r", "--requirement", "-c", "--constraint")
_BUILT_FOR_TORCH: Final = ("torchvision", "torchaudio")
_OF_CUDA: Final = re.compile(r"triton|cuda-.*|nvidia-(cu|nv|nccl).*")
_COMMENT: Final = re.compile(r"(^|\s)#.*")
_OPTION: Final = re.compile(r"(--[\w-]+|-\w)[\s=]*(.*)")
_WITH_EXTRAS: Final = re.compile(r"([^[]*)\[(.*)\]")
_PANMESH_BY_PLACE: Final = re.compile(r"(^|/|egg=)panmesh(-\d[^/]*+|\.git\S*+|/)?$")


@dataclass
class Requirements:
    """What the project in `folder` needs.

    Attributes:
        lines: of a requirements file that pip reads with `folder` as its working directory.
        local_packages: the folders and archives to install, each with its extras, as "a,b".
        local_files: the constraints, and the folders of wheels, that the `lines` name.
        extras: those of panmesh that the project asks for.
        warnings: what the user must know, in whole sentences.
    """

    folder: Path
    lines: list[str] = field(default_factory=list)
    local_packages: dict[Path, str] = field(default_factory=dict)
    local_files: list[Path] = field(default_factory=list)
    extras: set[str] = field(default_factory=set)
    warnings: list[str] = field(default_factory=list)
    _seen: set[tuple[str, str | None]] = field(default_factory=set)
    _bytes_read: int = 0
    _lines_read: int = 0

    @classmethod
    def of(cls, folder: Path, *, file: str = "", app: str = "") -> Requirements:
        """Return those of a folder and of the Flower `app` in it, or those of one `file` in it.

        Raises UserError for a file that cannot be read.
        """
        found = cls(folder, extras={"flower"} if app else set())
        if file == NO_FILE:
            return found
        if file:
            found._read(folder / file)
            return found
        app_folder = folder / app
        if not app_folder.is_dir():  # a script, or the app's pyproject.toml
            app_folder = app_folder.parent
        for place in (folder, app_folder):
            if (place / "requirements.txt").exists():
                found._read(place / "requirements.txt")
            elif (place / "pyproject.toml").exists():
                found._read(place / "pyproject.toml")
        return found

    @property
    def needs_folder(self) -> bool:
        """Whether pip needs further files of the folder."""
        return bool(self.local_packages or self.local_files)

    @property
    def has_secret(self) -> bool:
        """Whether an address has a password, or a variable that may stand for one."""
        return any(re.search(r"://[^/\s]+@|\$\{", line) for line in self.lines)

    def text(self, image_extras: set[str]) -> str:
        """Return the `lines` as a file, or "" if the project needs nothing.

        It ends with panmesh's own needs, since pip may break packages that it is not told of.
        """
        if not (self.lines or self.local_packages or self.extras):
            return ""
        lines = [*self.lines]
        extras = {"", *self.extras, *image_extras}
        for needed in map(Requirement, requires("panmesh") or ()):
            marker, needed.marker = needed.marker, None
            if marker is None or any(marker.evaluate({"extra": extra}) for extra in extras):
                lines.append(f"{needed}  # for panmesh")
        return "".join(f"{line}\n" for line in lines)

    def _read(self, file: Path, extras: str = "") -> None:
        for line in self._new_lines(file, extras):
            if option := _OPTION.fullmatch(line):
                self._take_option(option[1], option[2].strip("\"'"), file)
            else:
                self._take_package(line, file)

    def _check_constraints(self, file: Path) -> None:
        """Hold a file that only pip reads, and those that it names, to the limits."""
        if not os.path.isfile(file):  # noqa: PTH113 - never raises; pip may fill in a ${VARIABLE}
            return
        for line in self._new_lines(file, None):
            if (option := _OPTION.fullmatch(line)) and option[1] in _INCLUDING:
                self._check_constraints(file.parent / option[2].strip("\"'"))

    def _new_lines(self, file: Path, extras: str | None) -> list[str]:
        """Return the lines of a file, unless it has been read for these `extras`, which are None
        for constraints. Raises UserError, also past a limit."""
        reading = os.path.realpath(file), extras  # Path.resolve raises for a loop of links
        if reading in self._seen:
            return []
        self._seen.add(reading)
        if len(self._seen) > MOST_FILES:
            problem = f"the requirements name over {MOST_FILES} files, such as {file.name}"
            raise UserError(problem, "join them into fewer files")
        content = _content_of(file)
        self._bytes_read += len(content)
        if self._bytes_read > MOST_BYTES:
            raise UserError(f"with {file}, the requirements exceed {MOST_BYTES:,} bytes", _SHORTER)
        is_project = file.suffix.lower() == ".toml"
        lines = (
            self._dependencies(content, file, extras or "")
            if is_project
            else _lines_of(content, file)
        )
        self._lines_read += len(lines)
        if self._lines_read > MOST_LINES:
            raise UserError(f"with {file}, the requirements exceed {MOST_LINES:,} lines", _SHORTER)
        for line in lines:
            _check_line(line, file)
        return lines

    def _dependencies(self, content: bytes, file: Path, extras: str) -> list[str]:
        try:
            tables = parse_toml(decode_text(content, f"the project {file}"))
            project = tables.get("project", {})
            lines = project.get("dependencies", [])
            for extra in dict.fromkeys(re.findall(r"[^,\s]+", extras)):
                lines = lines + project.get("optional-dependencies", {}).get(extra, [])
            is_dynamic = "dependencies" in project.get("dynamic", ())
            is_of_poetry = "dependencies" in tables.get("tool", {}).get("poetry", {})
            if not isinstance(lines, list):
                raise TypeError("dependencies is no list")
            lines = [line.strip() for line in lines]
        except (ValueError, TypeError, AttributeError) as error:
            raise UserError(
                f"cannot read the dependencies in {file}: {error}",
                'write dependencies = ["NAME", ...] under [project]',
            ) from None
        has_other_list = (file.parent / "requirements.txt").exists()
        if (is_dynamic or is_of_poetry) and not (lines or has_other_list):
            self.warnings.append(
                f"{file.name} lists its dependencies elsewhere than under [project], so they are "
                "not installed; write them into a requirements.txt"
            )
        return lines

    def _take_option(self, option: str, value: str, file: Path) -> None:
        is_local = "://" not in value
        if option in ("-e", "--editable"):
            self._take_package(value, file)
        elif option in ("-r", "--requirement") and is_local:
            self._read(file.parent / value)
        elif option in ("-c", "--constraint", "-f", "--find-links") and is_local:
            if option in _INCLUDING:
                self._check_constraints(file.parent / value)
            self.local_files.append(file.parent / value)
            self.lines.append(f'{option} "{file.parent / value}"')
        elif "download.pytorch.org" not in value:  # TORCH_INDEX has chosen the build
            self.lines.append(f"{option} {value}".strip())

    def _take_package(self, line: str, file: Path) -> None:
        wanted = _without_hashes(line)
        parts = _WITH_EXTRAS.fullmatch(wanted)
        place, extras = parts.groups() if parts else (wanted, "")
        is_path = place.startswith(".") or "/" in place or place.endswith((".whl", ".tar.gz"))
        if _PANMESH_BY_PLACE.search(place):
            self.extras.update(re.findall(r"[^,\s]+", extras))
        elif is_path and ":" not in place:
            self._take_path(self.folder / place, extras)
        elif re.match(r"[\w+]+:", place):  # an address without a package's name
            self.lines.append(line)
        else:
            try:
                self._take_named(Requirement(wanted), line, file)
            except (ValueError, KeyError):  # also of a marker that cannot be evaluated
                raise _refusal(wanted, file, "is no requirement") from None

    def _take_path(self, path: Path, extras: str) -> None:
        try:
            is_the_folder = path.samefile(self.folder)
        except OSError as error:
            problem = f"the requirement {path} is not there: {error.strerror}"
            raise UserError(problem, "put it into FOLDER") from None
        project = path / "pyproject.toml"
        if is_the_folder and project.exists():
            self._read(project, extras)  # its code is imported from where it is
        else:
            self.local_packages[path] = extras

    def _take_named(self, wanted: Requirement, line: str, file: Path) -> None:
        name = canonicalize_name(wanted.name)
        if wanted.marker is not None and not wanted.marker.evaluate():
            return
        if name == "panmesh":  # on an index, this name would be a stranger's
            self.extras |= wanted.extras
        elif name == "torch":
            if wanted.url or version("torch") not in wanted.specifier:
                self.warnings.append(
                    f"{file.name} asks for {wanted}, and the peers keep the image's torch "
                    f"{version('torch')}; constraints.txt of the checkout chooses that version"
                )
        elif name in _BUILT_FOR_TORCH:
            self.lines.append(name)
            if wanted.url or any(part.operator != ">=" for part in wanted.specifier):
                self.warnings.append(
                    f"{file.name} asks for {wanted}, and the peers get the {name} that fits the "
                    "image's torch"
                )
        elif not _OF_CUDA.fullmatch(name):
            self.lines.append(line)


def _without_hashes(line: str) -> str:
    return re.split(r"\s--", line, maxsplit=1)[0].rstrip()


def _check_line(line: str, file: Path) -> None:
    """Raise UserError for a line that neither pip nor a path could take."""
    wanted = line if line.startswith("-") else _without_hashes(line)
    if len(wanted) > LONGEST:
        raise _refusal(wanted, file, f"has over {LONGEST:,} characters")
    if wanted.count("(") > MOST_BRACKETS:
        raise _refusal(wanted, file, f"has over {MOST_BRACKETS} brackets")
    if "\n" in line or "\0" in line:
        raise _refusal(wanted, file, "is no requirement")


def _refusal(wanted: str, file: Path, fault: str) -> UserError:
    return UserError(f"{file.name} has the line {wanted[:60]!r}, which {fault}", _ONE_PACKAGE)


def _content_of(file: Path) -> bytes:
    """Return the bytes of a file, up to the first one too many. Raises UserError."""
    try:
        with file.open("rb") as opened:
            return opened.read(MOST_BYTES + 1)
    except OSError as error:
        raise UserError(
            f"cannot read the requirements {file}: {error.strerror}", "the file must be in FOLDER"
        ) from None


def _lines_of(content: bytes, file: Path) -> list[str]:
    """Return the lines of a requirements file, joined and without comments."""
    # All code pages differ only in comments here, and this one has a letter for every byte.
    text = decode(content, f"the requirements {file}", code_page="latin-1").text
    lines = [_COMMENT.sub("", line).strip() for line in text.splitlines()]
    return [line for line in "\n".join(lines).replace("\\\n", " ").splitlines() if line.strip()]
