"""Finds the mistakes that would keep the member from starting, or from writing backups."""

import json
import os
import pwd
import shutil
import socket
import stat
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from twisted.internet.error import CannotListenError

from twistedkv.app.freeports import check_ports
from twistedkv.app.hints import explain_port
from twistedkv.client.invitations import check_expiry
from twistedkv.config.urls import parse_url
from twistedkv.files import layout
from twistedkv.pb.certificates_pb2 import Invitation
from twistedkv.setup.options import MemberSetup
from twistedkv.setup.steps import InstallError
from twistedkv.setup.templates import USER, USER_ID
from twistedkv.storage.encryption.sources import keyring_of

# The unit's ProtectHome and DynamicUser hide these directories.
_HIDDEN: Final = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")
_INSTALL: Final = (
    "create a new environment in /opt/twistedkv, with a Python that all users can run, outside of home directories: "
    "see `tkv help production python`"
)
# Source: systemd.exec(5). HOME is replaced, because the user's home directory is accessible only inside the unit.
_SYSTEMD_VARIABLES: Final = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/nonexistent",
    "USER": USER,
    "LOGNAME": USER,
}
_CONNECT_TIMEOUT_S: Final = 5
_PROBE_TIMEOUT_S: Final = 300  # This is longer than the timeouts for S3 and databases, which have better messages.


def program(name: str) -> Path:
    """The path of a program of this installation."""
    return Path(sysconfig.get_path("scripts"), name)


def check_machine() -> None:
    """Check that this process can install a service."""
    if not (shutil.which("systemctl") and shutil.which("systemd-sysusers") and os.path.isdir("/run/systemd/system")):
        raise InstallError("this machine does not run systemd", "--dry-run prints the files and commands")
    if os.geteuid():
        raise InstallError("only root can set up a member", f"run `sudo {program('tkv')} setup` with these options")


def check_member(setup: MemberSetup) -> None:
    """Check the installation, the key and the network. This writes nothing.

    Raises:
        InstallError, BackendError, KVError: the member would not work.
    """
    _check_installation(setup)
    if directory := setup.backup_directory:
        if hidden := hidden_part(directory):
            raise InstallError(f"the service has no access to {hidden}", "choose another --backup-dir")
        if not directory.is_dir():
            raise InstallError(f"there is no directory {directory} for the backups", "create or mount it")
    if layout.KEY_FILE.exists():
        _check_key(setup)
    if not setup.has_data:
        try:
            check_ports(setup.config)
        except CannotListenError as error:
            raise InstallError(explain_port(error)) from error
        if setup.config.join:
            check_expiry(setup.config.join.invitation)
            _check_reachable(setup.config.join.invitation)


def check_as_service(setup: MemberSetup) -> None:
    """Run ``probe.py`` as the service's user, who need not exist yet. It creates the tables in an empty database."""
    config, directory = setup.config, setup.backup_directory
    arguments = {
        "backup_dir": "" if directory and is_unused(directory) else config.backup_dir,
        "is_new_cluster": setup.is_new_cluster,
        "storage": "" if setup.has_data or not setup.member_variables.get("TWISTEDKV_STORAGE") else config.storage,
        "password_command": config.storage_password_command,
    }
    try:
        reason = _failure_as_service(setup, [sys.executable, "-m", "twistedkv.setup.probe"], json.dumps(arguments))
    except subprocess.TimeoutExpired:
        raise InstallError("the backup location or the database does not respond") from None
    if reason:
        raise InstallError(reason, _hint_for(reason, setup))


def service_ids() -> tuple[int, int]:
    """The user ID and the group ID that the service has, or will get."""
    with suppress(KeyError):
        user = pwd.getpwnam(USER)
        return user.pw_uid, user.pw_gid
    return USER_ID, USER_ID


def is_unused(directory: Path) -> bool:
    """Whether only root can write to a directory, and has not done so. The service's user may then become its owner."""
    status = directory.stat()
    return status.st_uid == 0 and not status.st_mode & stat.S_IWOTH and set(os.listdir(directory)) <= {"lost+found"}


def hidden_part(path: Path) -> Path | None:
    """The place that an absolute path leads to or through, and that the service does not see; None if there is none.

    Each symbolic link counts: one in a home directory is missing for the service, even if its target is elsewhere.
    """
    return next((each for each in _link_targets(path) if any(map(each.is_relative_to, _HIDDEN))), None)


def _link_targets(path: Path) -> Iterator[Path]:
    """The forms of a path as its symbolic links are replaced by their targets, one at a time."""
    link = next((each for each in (*reversed(path.parents), path) if each.is_symlink()), None)
    if link and link.exists():  # This is false for a loop of links.
        rest = path.relative_to(link)
        yield link.parent.resolve() / link.name / rest
        yield from _link_targets(link.parent / link.readlink() / rest)
    else:
        yield path.resolve()


def _check_installation(setup: MemberSetup) -> None:
    """Check that the unit can start the server. Its sandbox does not exist yet, so look for hidden paths first."""
    server = program("twistedkv")
    # An environment with a copy of the interpreter still uses the standard library of the original.
    for path in (server, Path(sys.executable), Path(sysconfig.get_path("stdlib")), Path(__file__)):
        if hidden := hidden_part(path):
            raise InstallError(f"the service needs {hidden}, but cannot see home or temporary directories", _INSTALL)
    try:
        reason = _failure_as_service(setup, [str(server), "--version"])
    except subprocess.TimeoutExpired:
        reason = "it does not respond"
    if reason:
        places = " and ".join(dict.fromkeys(map(os.path.realpath, (sys.prefix, sys.base_prefix))))
        raise InstallError(
            f"the user {USER} cannot run {server}: {reason}",
            f"run `chmod -R a+rX` on {places}, and `chmod a+x` on the directories above; or {_INSTALL}",
        )


def _failure_as_service(setup: MemberSetup, command: list[str], standard_input: str = "") -> str:
    """Run a command with the service's user and variables, and return why it has failed; empty if it has not."""
    user, group = service_ids()
    try:
        done = subprocess.run(
            command,
            input=standard_input,
            capture_output=True,
            text=True,
            errors="replace",
            cwd="/",
            env=_service_variables(setup),
            user=user,
            group=group,
            extra_groups=os.getgrouplist(USER, group),
            timeout=_PROBE_TIMEOUT_S,
            check=False,
        )
    except OSError as error:
        return error.strerror or str(error)
    if not done.returncode:
        return ""
    # If Python cannot start, it prints a stack after the error.
    lines = done.stderr.strip().splitlines() or [f"exit status {done.returncode}"]
    return next((line for line in lines if line.startswith("Fatal Python error")), lines[-1])


def _service_variables(setup: MemberSetup) -> dict[str, str]:
    return {**_SYSTEMD_VARIABLES, **setup.member_variables, **setup.s3_variables}


def _check_key(setup: MemberSetup) -> None:
    """Read the key as root, because its file may not have its group yet. Its command gets the service's variables."""
    own_variables = dict(os.environ)
    os.environ.clear()
    try:
        os.environ.update(_service_variables(setup))
        keyring_of(setup.config)
    finally:
        os.environ.clear()
        os.environ.update(own_variables)


def _hint_for(reason: str, setup: MemberSetup) -> str:
    if not reason.startswith(setup.config.backup_dir.rstrip("/")):
        return _INSTALL if "No module named" in reason or "PermissionError" in reason else ""
    if setup.backup_directory:
        return f"choose an empty directory, or make the user {USER} (UID {service_ids()[0]}) the owner of this one"
    return f"the service takes AWS's variables from {layout.S3_VARIABLES_FILE}, and does not read ~/.aws"


def _check_reachable(invitation: Invitation) -> None:
    urls = [*invitation.endpoints, *invitation.proxies]
    for url in map(parse_url, urls):
        with suppress(OSError), socket.create_connection((url.host, url.port), _CONNECT_TIMEOUT_S):
            return
    raise InstallError(
        f"cannot connect to the cluster at {', '.join(urls)}",
        "check that it is running, and that firewalls allow the ports 2379 and 2380 between all members",
    )
