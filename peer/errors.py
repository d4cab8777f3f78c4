"""Every exception that panmesh raises on purpose, in one place.

Two families, because they end differently: a `UserError` is a person's mistake (a flag, a file, a
plan) and ends a command with one line, a hint and exit code 2; a `ProtocolError` is bad input from
the network and is counted, logged once a peer and dropped.
"""

from __future__ import annotations

import sys
from pathlib import Path

from peer.system import shell
from peer.text.characters import harmless
from peer.wording import options_in

_ROOT = Path(__file__).parents[1]


class PanmeshError(Exception):
    """Base of all errors that panmesh raises on purpose."""

    def __str__(self) -> str:
        return harmless(super().__str__())


class PanmeshWarning(UserWarning):
    """A note on the data or the plan, which a command would print.

    Examples:
        >>> import warnings, panmesh
        >>> warnings.filterwarnings("ignore", "left out rownames", panmesh.PanmeshWarning)
    """

    def __str__(self) -> str:
        return harmless(super().__str__())


class _HintedError(PanmeshError):
    """`message` says what is wrong in one line; `hint`, if not empty, what to do about it."""

    def __init__(
        self, message: str, hint: str = "", *, option: str | None = None, value: object = None
    ) -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint
        mentioned = options_in(message)
        if option is None and mentioned:
            _, option, value = mentioned[0]
        self.option = option
        self.value = value
        self.names_option = any(named.name == option for named in mentioned)


class UserError(_HintedError):
    """A person's mistake: a flag, a file or a plan that cannot be used.

    `option` names the option at fault, and `value` is the part of its value that is wrong. Each is
    None where it is not known. By default they are of the first option that the message mentions.

    Examples:
        >>> import panmesh
        >>> try:
        ...     panmesh.simulate_sites("mine.csv")
        ... except panmesh.UserError as error:
        ...     print(error.message)
        label is missing
    """


class AloneError(UserError):
    """A device has ended before its last round, because the others were gone. Its state has a
    model, and can go on with them."""


class NameClashError(UserError, ModuleNotFoundError):
    """A package of panmesh hides the user's module of the same name.

    The remedy is in the message, since a program that never imports panmesh shows no hint.
    """


class ModelMismatchError(UserError):
    """The federation refuses this peer's model."""


class OtherModuleError(UserError):
    """This device's module code is newer or older than that of its federation."""


class OtherCodeError(UserError):
    """A model's module has the tensors that it was trained with, but computes other outputs."""


class ModuleFailsError(OtherModuleError):
    """This device's new module code has not passed its trial."""


class MetricError(UserError):
    """The plan does not say which number of the user's `evaluate` decides, or which way."""

    metric = "NAME"
    direction = "max"
    """What a hint suggests."""


class StepError(UserError):
    """The user's training step has raised."""


class EvaluationError(UserError):
    """The user's `evaluate` has raised."""


class SchemaMismatchError(UserError):
    """The federation means something else by inputs or classes than this peer."""


class StreamedDataError(UserError):
    """Inputs that are read batch by batch, where all would have to be in memory."""


def install(extra: str) -> str:
    """Return the command that installs an extra of panmesh for this interpreter.

    It never asks an index for panmesh, which is on none. It names the checkout, or without one the
    packages that the installed wheel lists for the extra.
    """
    from importlib.metadata import distributions

    if _constraints():
        return pip_install("-e", f"{_ROOT}[{extra}]")
    needed = [
        requirement.partition(";")[0].strip()
        for wheel in distributions(name="panmesh", path=[str(_ROOT)])
        for requirement in wheel.requires or ()
        if f'extra == "{extra}"' in requirement
    ]
    return pip_install(*needed) if needed else pip_install(f"PATH-OF-THE-CHECKOUT[{extra}]")


def pip_install(*arguments: str) -> str:
    """Return the shell command by which this interpreter's pip installs `arguments`."""
    return shell.command_line([sys.executable, "-m", "pip", "install", *_constraints(), *arguments])


def _constraints() -> list[str]:
    """Return pip's option for the constraints of the checkout, nothing without a checkout."""
    file = _ROOT / "constraints.txt"
    return ["-c", str(file)] if file.exists() and (_ROOT / "pyproject.toml").exists() else []


class ProtocolError(PanmeshError):
    """Bytes from the network that the protocol does not allow; all that a decoder ever raises."""


class VersionError(ProtocolError):
    """A message of another `version` of the protocol, which names a `plan` and a `sender`.

    The version is None where the message states none, and the sender is empty without a valid id.
    """

    def __init__(
        self, message: str, version: int | None = None, plan: object = None, sender: str = ""
    ) -> None:
        super().__init__(message)
        self.version = version
        self.plan = plan
        self.sender = sender


class ForgedError(ProtocolError):
    """What a peer sent contradicts what it sent before."""


class ConsentError(UserError):
    """A plan asks a device for less protection, or more of its table, than its owner agreed to."""


class RefusedError(PanmeshError):
    """Another node answered a request with a refusal; `reason` is its machine-readable word."""

    def __init__(self, reason: str, detail: str = "") -> None:
        super().__init__(f"{reason}: {detail}" if detail else reason)
        self.reason = reason
        self.detail = detail


class UnreachableError(PanmeshError):
    """A request got no answer in its time, or its connection could not be made."""


class SilentError(UnreachableError):
    """Nothing was heard at an address, and no handshake tells why."""


class GivenUpError(UnreachableError):
    """This node has closed the connection itself, before the answer could come."""


class NotAdmittedError(UnreachableError):
    """A node that was asked does not take this one for a member of its federation."""


class MisdirectedError(UnreachableError):
    """Another answers at the address where a peer was asked: its answer is of no use.

    `answered_by` is the id that it says, "" of one that is no peer (a bootstrap node).
    """

    def __init__(self, address: str, answered_by: str) -> None:
        super().__init__(f"who answers at {address} is {answered_by or 'no peer'}")
        self.answered_by = answered_by


class DeniedError(UnreachableError):
    """The gateway that was meant has refused a call, for a `denial`; `detail` may name a device."""

    def __init__(self, denial: str, detail: str = "") -> None:
        super().__init__(denial)
        self.denial, self.detail = denial, detail


class OtherNodeError(UnreachableError):
    """What answers at an address is not the gateway that was meant."""


class ProxyError(_HintedError, UnreachableError):
    """The proxy that the environment names gives no connection. No text of it holds the login."""


class ProxyRefusalError(ProxyError):
    """A proxy forbids an address, or all addresses if the refusal `is_of_login`."""

    def __init__(self, message: str, hint: str = "", *, is_of_login: bool = False) -> None:
        super().__init__(message, hint)
        self.is_of_login = is_of_login


class PlanChanged(Exception):  # noqa: N818 - no error: the peer starts again
    """The bootstrap node serves another plan than the one that this peer runs."""


class BeganApart(PlanChanged):
    """This peer has agreed on its encoding apart from the bootstrap node's members."""


class InitialTaken(PlanChanged):
    """This peer has stored its federation's initial weights, in place of those it computes."""


class StateError(_HintedError):
    """A state directory whose contents cannot be trusted: damaged, of another plan, or in use."""


class NewerFormatError(UserError, StateError):
    """A file in a later version of its format than this panmesh knows."""


class FederationError(PanmeshError):
    """A process of a federation failed, or did not end in time; ends with the tail of its log."""


def first_failure(failures: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the failure to report: a person's mistake before anything else."""
    flat: list[BaseException] = []
    pending: list[BaseException] = [failures]
    while pending:
        failure = pending.pop()
        if isinstance(failure, BaseExceptionGroup):
            pending.extend(failure.exceptions)
        else:
            flat.append(failure)
    return min(flat, key=lambda failure: not isinstance(failure, UserError | StateError))
