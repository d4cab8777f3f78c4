"""Installs the requirements of a user's folder, as a step of a Dockerfile or of docker-compose.yml.

A build sees only the checkout. So `list` prints what the build can install, and `into-volume` makes
up for the rest at the start. `into-image` is for an image that holds the folder itself.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import venv
from importlib.metadata import distributions
from pathlib import Path

from bootstrap.containers import mounts
from bootstrap.containers.requirements import NO_FILE, Requirements
from peer.cli.process import run_command
from peer.errors import UserError
from peer.text.terminal import print

_OF_IMAGE = ("Requirement already satisfied", "Not uninstalling", "Can't uninstall")
"""How pip's lines about the image's packages begin. They would hide those that matter."""


def list_for_build() -> None:
    """Print the requirements file of the build, which is empty if `setup` must install them."""
    folder = os.getenv("FOLDER")
    if not folder:
        return
    try:
        path = (mounts.CHECKOUT / folder).resolve()
        if not (path.is_relative_to(mounts.CHECKOUT) and path.is_dir()):
            raise UserError("the build does not see that folder")
        requirements = _requirements_in(path)
        if requirements.needs_folder:
            raise UserError("they name files that the build does not see")
        if requirements.has_secret:
            raise UserError("the image would keep their password")
    except UserError as error:
        print(f"the image gets no requirements of {folder}: {error.message}", file=sys.stderr)
        print("Compose installs them at the start; else use project.Dockerfile", file=sys.stderr)
        return
    print(_text_of(requirements), end="")


def into_image() -> None:
    """Install the folder's requirements beside panmesh. Raises UserError."""
    requirements = _requirements_in(mounts.FOLDER)
    if _text_of(requirements):
        _install(requirements, Path(sys.executable), scratch_in=None)


def into_volume() -> None:
    """Give the volume just those requirements that the image lacks. Raises UserError."""
    requirements = Requirements(mounts.FOLDER)
    if os.getenv("FOLDER"):
        requirements = _requirements_in(mounts.FOLDER)
    environment = mounts.PACKAGES / "environment"
    stamp, digest = environment / "digest", _digest(requirements)
    if stamp.exists() and stamp.read_text(encoding="utf-8") == digest:
        return
    shutil.rmtree(environment, ignore_errors=True)
    built = (mounts.ENVIRONMENT / "requirements.txt").read_text(encoding="utf-8")
    if _text_of(requirements) in ("", built) and not requirements.needs_folder:
        return

    # In an environment on top of the image's, pip can overrule a package that it cannot remove.
    print("installing the requirements of FOLDER that the image lacks")
    venv.create(environment, symlinks=True)
    site = Path(sysconfig.get_path("purelib", "venv", {"base": environment}))
    (site / "image.pth").write_text(sysconfig.get_path("purelib"), encoding="utf-8")
    shutil.copy(mounts.ENVIRONMENT / "pip.conf", environment)
    _install(requirements, environment / "bin" / "python", scratch_in=environment)
    (environment / "site").symlink_to(site)  # the PYTHONPATH of docker-compose.yml
    stamp.write_text(digest, encoding="utf-8")


def _requirements_in(folder: Path) -> Requirements:
    if not os.access(folder, os.R_OK | os.X_OK):
        raise UserError("FOLDER cannot be read", mounts.READABLE)
    file, app = os.getenv("REQUIREMENTS", ""), os.getenv("PANMESH_FLOWER", "")
    try:
        requirements = Requirements.of(folder, file=file, app=app)
    except UserError as error:
        if "Permission denied" in error.message:
            error.hint = mounts.READABLE
        raise
    for warning in requirements.warnings:
        print(f"warning: {warning}", file=sys.stderr)
    return requirements


def _text_of(requirements: Requirements) -> str:
    extras = (mounts.ENVIRONMENT / "extras.txt").read_text(encoding="utf-8")
    return requirements.text({extra.strip() for extra in extras.split(",")})


def _digest(requirements: Requirements) -> str:
    """Return a hash that changes with the requirements, their files, or the image's packages."""
    facts = [sys.version, _text_of(requirements), str(requirements.local_packages)]
    facts += sorted(f"{package.name} {package.version}" for package in distributions())
    for path in (*requirements.local_packages, *requirements.local_files):
        files = [file for file in (path, *path.rglob("*")) if file.is_file()]
        facts += sorted(f"{file} {file.stat().st_mtime_ns}" for file in files)
    return hashlib.sha256(ascii(facts).encode()).hexdigest()


def _install(requirements: Requirements, python: Path, *, scratch_in: Path | None) -> None:
    """Run pip, with its downloads in `scratch_in`: a container's /tmp counts as its memory."""
    with tempfile.TemporaryDirectory(dir=scratch_in) as scratch:
        listed = Path(scratch, "requirements.txt")
        listed.write_text(_text_of(requirements), encoding="utf-8")
        command = [str(python), "-I", "-u", "-m", "pip", "install", f"--requirement={listed}"]
        for number, (path, extras) in enumerate(requirements.local_packages.items()):
            # A build writes into its source, and FOLDER is read-only.
            source = shutil.copytree(path, Path(scratch, str(number))) if path.is_dir() else path
            command.append(f"{source}[{extras}]" if extras else str(source))
        variables = os.environ | {"TMPDIR": scratch}
        with subprocess.Popen(
            command,
            cwd=requirements.folder,
            env=variables,
            stdout=subprocess.PIPE,
            encoding="utf-8",
        ) as pip:
            assert pip.stdout is not None
            for line in pip.stdout:
                if not line.lstrip().startswith(_OF_IMAGE):
                    print(line.rstrip(), flush=True)
    if pip.returncode:
        raise UserError(
            "pip cannot install the requirements of FOLDER, for the reason above",
            f"mend them, or set REQUIREMENTS to another file or to {NO_FILE}; set "
            "BUILD_NETWORK=host if only the host reaches the package index",
        )


if __name__ == "__main__":
    steps = {"list": list_for_build, "into-image": into_image, "into-volume": into_volume}
    run_command(steps[sys.argv[1]])
