"""Reports a command's failure with etcdctl's exit status and a one-line error."""

import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from twistedkv.agent.errors import CommandError, ExitStatus, SignalError, file_error
from twistedkv.cli.options import FORMATS, GlobalSettings
from twistedkv.errors import (
    NO_QUOTAS,
    NO_REPLY,
    NO_RESPONSE,
    NOT_LISTENING,
    UNKNOWN_AUTHORITY,
    AuthFailedError,
    DowngradeTargetError,
    LeaseNotFoundError,
    MemoryFullError,
    NoLeaderError,
    NoSpaceError,
    NotServingError,
    PermissionDeniedError,
    QuotaExceededError,
    RateLimitedError,
    RequestTimeoutError,
    TooManyLearnersError,
    UnhealthyError,
    UserEmptyError,
)

__all__ = ["BAD_FORMAT", "CommandError", "ExitStatus", "SignalError", "as_command_error", "file_error", "hint"]

BAD_FORMAT: Final = "unsupported output format"  # etcdctl prints this text.

_TIMEOUT_TEXTS: Final = (NoLeaderError.text, RequestTimeoutError.text, NO_REPLY, NO_RESPONSE)


@contextmanager
def as_command_error(*kinds: type[Exception], text: str = "{}", status: int = ExitStatus.ERROR) -> Iterator[None]:
    """Turn these errors of the block into a :class:`CommandError`. Their message replaces ``{}`` in ``text``."""
    try:
        yield
    except kinds as error:
        raise CommandError(text.format(error), status) from error


def lease_id_hint(*texts: str) -> str:
    """The hint for the first of these lease IDs that may be decimal, as ``-w json`` prints it, or ""."""
    for text in texts:
        if re.fullmatch(r"[1-9][0-9]{1,18}", text) and int(text) < 2**63:
            return f"lease IDs are hexadecimal; if {text} is decimal, as in JSON output, write {int(text):016x}"
    return ""


@contextmanager
def with_lease_id_hint(*texts: str) -> Iterator[None]:
    """Add :func:`lease_id_hint` to the block's error if a lease is not found. The text and status stay the same."""
    try:
        yield
    except LeaseNotFoundError as error:
        raise CommandError(error.text, hint=lease_id_hint(*texts)) from error
    except CommandError as error:
        if isinstance(error.__cause__, LeaseNotFoundError):
            error.hint = lease_id_hint(*texts)
        raise


def hint(text: str, settings: GlobalSettings, action: str = "") -> str:
    """What the user can do about an error whose text is or contains a known one, or "".

    Args:
        action: what the request needed a permission for. The error itself stays as etcdctl prints it.
    """
    name, colon, _ = settings.user.partition(":")
    if QuotaExceededError.text in text:
        return "`tkv quota list` shows the limits that you may see; an administrator can raise one with `tkv quota set`"
    if RateLimitedError.text in text:
        return "`tkv quota list` shows your limits; with a longer --command-timeout, tkv waits longer for its turn"
    if NO_QUOTAS in text:
        return (
            "upgrade the members: see `tkv help upgrading`, or `tkv help from-etcd`; `tkv doctor` shows their releases"
        )
    if UserEmptyError.text in text and not name:
        return "authentication is enabled; add --user NAME, or save a connection with `tkv login URL`"
    if AuthFailedError.text in text and not (colon or settings.password):
        return f"no password for {name}; add --password TEXT, or run the command in a terminal"
    if PermissionDeniedError.text in text:
        denied = f"this user lacks the permission to {action}; " if action else ""
        if not name:  # The user comes from the certificate.
            return f"{denied}`tkv whoami` shows your user and roles; --user NAME selects another user"
        keys = f"`tkv user get {name} --detail` lists the keys that {name} may read and write"
        if denied:
            return denied + keys
        return f"{keys}; managing users, quotas, members and backups requires the role root"
    if "trying to send message larger than max" in text:  # This text and the next one are those of gRPC for Go.
        return "the request was not sent; raise tkv's --max-request-bytes"
    if "received message larger than max" in text and f" vs. {settings.max_recv_bytes})" in text:
        return "the server has carried out the request, but its response exceeds --max-recv-bytes"
    if NoSpaceError.text in text:
        return "`tkv doctor` explains how to free space in the database or on its disk"
    if MemoryFullError.text in text:
        return "`tkv doctor` names the member, and shows what uses its memory"
    if TooManyLearnersError.text in text:
        return "replicas count as learners; remove or promote one, or raise --max-learners on all members"
    if UnhealthyError.text in text:
        return (
            "nothing was changed, because too few members have been connected for the last seconds; after a restart, "
            "wait and try again, or else run `tkv doctor`"
        )
    if NotServingError.text in text:
        return (
            "this server is a standby, or has restarted without a quorum; add the URL of a process that serves to "
            "--endpoints, or run `tkv doctor`"
        )
    if any(phrase in text for phrase in _TIMEOUT_TEXTS):
        return "run `tkv doctor` to find the cause, or increase --command-timeout"
    if UNKNOWN_AUTHORITY in text and "endpoints" in settings.given and not settings.profile:
        return "--endpoints does not use a connection that `login` has saved; add --profile NAME for its certificates"
    if NOT_LISTENING in text and settings.given.isdisjoint(("endpoints", "discovery_srv", "profile")):
        return "if the server uses another address, which its log shows, add --endpoints URL"
    if DowngradeTargetError.text in text:
        return (
            "the target must be one minor version below the StorageVersion in `tkv endpoint status -w "
            "fields`, which falls a few seconds after a downgrade is enabled"
        )
    if text.startswith("bad lease ID"):
        return lease_id_hint(*re.findall(r'parsing "(.*)"', text))
    if "strconv.ParseUint" in text:  # etcdctl prints this text.
        return "`tkv member list` shows the IDs of the members; one that has not started has no name yet"
    if text == BAD_FORMAT:
        return f"supported formats: {', '.join(FORMATS)}"
    return ""


def is_root() -> bool:
    return sys.platform != "win32" and os.geteuid() == 0


def sudo() -> list[str]:
    """What this user has to type before a command for root. Root needs no sudo, and its machine may have none."""
    is_run_by_sudo = os.path.basename(sys.argv[0]) in os.environ.get("SUDO_COMMAND", "")
    return [] if is_root() and not is_run_by_sudo else ["sudo"]


def as_root(command: str) -> str:
    return " ".join([*sudo(), command])
