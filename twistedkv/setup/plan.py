"""The steps that turn this machine into a member. Each one can tell whether it is done, so all can be repeated."""

import os
import shlex
import stat
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final

from twistedkv.files import layout
from twistedkv.protocols.tls.issued import CLIENT_NAME
from twistedkv.setup import templates
from twistedkv.setup.checks import is_unused, program, service_ids
from twistedkv.setup.options import MemberSetup
from twistedkv.setup.steps import Step, is_edited, shell, succeeds, writing
from twistedkv.setup.templates import USER

UNIT_FILE: Final = Path("/etc/systemd/system/twistedkv.service")
DROP_IN_FILE: Final = Path("/etc/systemd/system/twistedkv.service.d/10-setup.conf")
SYSTEM_USER_FILE: Final = Path("/etc/sysusers.d/twistedkv.conf")

_SHARED_MODES: Final = {layout.SHARED_DIRECTORY: 0o750, layout.CONFIG_FILE: 0o640, layout.KEY_FILE: 0o640}
_FAILURE_PREFIX: Final = "twistedkv: "  # The prefix of the line that the server prints when it exits.


def steps_for(setup: MemberSetup) -> list[Step]:
    """All steps, in their order."""
    return [*_user(setup), *_options(setup), _link(), *_service(setup), *_authentication(setup)]


def notes_on(setup: MemberSetup) -> Iterator[str]:
    """What differs from a plain setup, and needs the administrator's attention."""
    for path in filter(is_edited, (UNIT_FILE, DROP_IN_FILE)):
        yield f"{path} was not written by `tkv setup`, or has been edited, so it was kept."
    if _link_path().resolve() != program("tkv").resolve():
        yield f"{_link_path()} is another program, so it was kept. Run {program('tkv')} instead."
    directory = setup.backup_directory
    if directory and directory.stat().st_dev == layout.DATA_DIRECTORY.stat().st_dev:
        yield f"{directory} is on the same disk as the data, so the backups do not survive the loss of this machine."


def is_running() -> bool:
    """Whether the service has started."""
    return succeeds("systemctl is-active --quiet twistedkv")


def _user(setup: MemberSetup) -> Iterator[Step]:
    yield writing(SYSTEM_USER_FILE, templates.SYSTEM_USER, 0o644)
    exists = partial(succeeds, f"grep -q ^{USER}: /etc/passwd")  # getent would also find the unit's dynamic user
    yield Step(f"Create the user {USER}", f"systemd-sysusers {SYSTEM_USER_FILE}", exists)
    directory = setup.backup_directory
    # Once the service uses the directory, an empty one of root is a mount point whose file system is missing.
    if directory and not (setup.has_data and _drop_in(setup).is_done()):
        yield Step(
            f"Let that user write to {directory}",
            f"chown {USER}: {shlex.quote(str(directory))}",
            lambda: directory.is_dir() and not is_unused(directory),
            lambda: f"root cannot give {directory} to UID {service_ids()[0]}; for NFS, export it with no_root_squash",
        )


def _options(setup: MemberSetup) -> Iterator[Step]:
    comment = f"Options of this member only. They override those in {layout.CONFIG_FILE}."
    yield writing(layout.MEMBER_VARIABLES_FILE, templates.variables(comment, setup.member_variables), 0o600)
    if setup.cluster_options is not None:
        yield writing(layout.CONFIG_FILE, setup.cluster_options, 0o640)
    if setup.s3_variables:
        comment = "The credentials and the address of the bucket for the backups."
        yield writing(layout.S3_VARIABLES_FILE, templates.variables(comment, setup.s3_variables), 0o600)

    key = layout.KEY_FILE  # Unlike mv, ln fails if the file exists.
    script = f"head -c 32 /dev/urandom | base64 > {key}.new\nsync {key}.new\nln {key}.new {key}\nrm {key}.new"
    yield Step(f"Create the encryption key {key}", f"{script}\nsync {key.parent}", key.exists)

    # A copy from another machine has the owner and the modes that the copying program has given it.
    has_s3_file = setup.s3_variables or layout.S3_VARIABLES_FILE.exists()
    modes = _SHARED_MODES | ({layout.S3_VARIABLES_FILE: 0o600} if has_s3_file else {})
    script = "\n".join(f"chown root:{USER} {path}\nchmod {mode:o} {path}" for path, mode in modes.items())
    title = f"Allow only root and the service to read {layout.SHARED_DIRECTORY}"
    yield Step(title, script, lambda: all(map(_has_permissions, modes, modes.values())))


def _has_permissions(path: Path, mode: int) -> bool:
    if not path.exists():
        return False
    status, (_, group) = path.stat(), service_ids()
    return (status.st_uid, status.st_gid, stat.S_IMODE(status.st_mode) & 0o777) == (0, group, mode)


def _link() -> Step:
    link = _link_path()
    return Step(f"Link {link}", shlex.join(["ln", "-sfn", str(program("tkv")), str(link)]), link.exists)


def _link_path() -> Path:
    """Where to put the link to ``tkv``. The ``secure_path`` of sudo lacks /usr/local/bin on some distributions."""
    usual = Path("/usr/local/bin/tkv")
    return usual if str(usual.parent) in os.get_exec_path() or usual.exists() else Path("/usr/bin/tkv")


def _drop_in(setup: MemberSetup) -> Step:
    return writing(DROP_IN_FILE, templates.drop_in(program("twistedkv"), setup.backup_directory), 0o644)


def _service(setup: MemberSetup) -> Iterator[Step]:
    files = [writing(UNIT_FILE, templates.unit(), 0o644), _drop_in(setup)]
    yield from files
    were_current = all(step.is_done() for step in files)
    yield Step("Reload systemd", "systemctl daemon-reload", lambda: were_current and setup.has_data)
    # Without data, the service may still be trying the options of an earlier run.
    script = f"systemctl {'start' if setup.has_data else 'restart'} twistedkv"
    title = "Start the member; `journalctl -fu twistedkv` shows its progress"
    yield Step(title, script, is_running, partial(_after_failed_start, datetime.now(UTC)))
    is_enabled = partial(succeeds, "systemctl is-enabled --quiet twistedkv")
    yield Step("Start it at each boot", "systemctl enable twistedkv", is_enabled)


def _after_failed_start(since: datetime) -> str:
    """Keep systemd from repeating a first start, and return the reason that the server has given."""
    shell("systemctl is-enabled --quiet twistedkv || systemctl stop twistedkv")
    lines = shell(
        f"journalctl --sync\njournalctl --unit=twistedkv --since=@{int(since.timestamp())} --output=cat"
    ).stdout.splitlines()
    reasons = [line.removeprefix(_FAILURE_PREFIX) for line in lines if line.startswith(_FAILURE_PREFIX)]
    return reasons[-1] if reasons else ""


def _authentication(setup: MemberSetup) -> Iterator[Step]:
    """Make the members' client certificates the administrator's. Whoever can read one also has the CA's key."""
    if setup.config.join:
        return
    define = f'tkv() {{ {shlex.quote(str(program("tkv")))} --profile=local --command-timeout=1m "$@"; }}'
    lines = [
        define,
        *(
            f"tkv user get {name} >/dev/null 2>&1 || tkv user add {name} --no-password"
            for name in ("root", CLIENT_NAME)
        ),
        f"tkv user grant-role {CLIENT_NAME} root",
        "tkv auth enable",
    ]
    is_enabled = f"{define}\ntkv auth status | grep -q 'Status: true'"
    yield Step("Enable authentication", "\n".join(lines), lambda: is_running() and succeeds(is_enabled))
