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
    "install twistedkv into /opt/twistedkv, with a Python that all users can run: see `tkv help production`"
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
    for path in (program("twistedkv"), Path(sys.executable), Path(__file__)):
        if not path.exists() or _hiding(path):
            raise InstallError(f"the service could not run {path.resolve()}", _INSTALL)
    if directory := setup.backup_directory:
        if hidden := _hiding(directory):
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
    user, group = service_ids()
    try:
        done = subprocess.run(
            [sys.executable, "-m", "twistedkv.setup.probe"],
            input=json.dumps(arguments),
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
    except PermissionError:
        raise InstallError(f"the user {USER} could not run {sys.executable}", _INSTALL) from None
    except subprocess.TimeoutExpired:
        raise InstallError("the backup location or the database does not respond") from None
    if done.returncode:
        reason = done.stderr.strip().rpartition("\n")[2]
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


def _hiding(path: Path) -> str:
    """The directory that contains ``path``, and that the service does not see; empty if there is none."""
    return next((top for top in _HIDDEN if path.is_relative_to(top) or path.resolve().is_relative_to(top)), "")


def _check_reachable(invitation: Invitation) -> None:
    urls = [*invitation.endpoints, *invitation.proxies]
    for url in map(parse_url, urls):
        with suppress(OSError), socket.create_connection((url.host, url.port), _CONNECT_TIMEOUT_S):
            return
    raise InstallError(
        f"cannot connect to the cluster at {', '.join(urls)}",
        "check that it is running, and that firewalls allow the ports 2379 and 2380 between all members",
    )
