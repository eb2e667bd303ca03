"""A stand-in for ``systemctl`` on a ``Host`` of ``hosts.py``. It has no sandbox, and never restarts.

It reads a unit and its drop-ins, and runs the command with the unit's user, variables and state directory.
"""

import ctypes  # noqa: TID251 - the only call passes integers, and this process is not a member
import os
import pwd
import select
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

UNIT = Path("/etc/systemd/system/twistedkv.service")
ENABLED = Path("/etc/systemd/system/twistedkv.enabled")
PID = Path("/run/twistedkv.pid")
JOURNAL = Path("/run/journal")
SYS_PIDFD_OPEN = 434


def settings(name):
    """The values of a setting. An empty one resets the list."""
    values = []
    for file in (UNIT, *sorted(Path(f"{UNIT}.d").glob("*.conf"))):
        for line in file.read_text().splitlines():
            if line.startswith(f"{name}="):
                value = line.partition("=")[2]
                values = [*values, value] if value else []
    return values


def open_process(pid):
    """The same as ``os.pidfd_open``, which conda-forge's Python lacks."""
    if (descriptor := ctypes.CDLL(None, use_errno=True).syscall(SYS_PIDFD_OPEN, pid, 0)) < 0:
        raise OSError(ctypes.get_errno(), "pidfd_open")
    return descriptor


def running():
    """A descriptor of the service's process, or None."""
    with suppress(FileNotFoundError, ProcessLookupError):
        process = open_process(int(PID.read_text()))
        if not select.select([process], [], [], 0)[0]:
            return process
    return None


def prepare_state(user):
    public, private = Path("/var/lib/twistedkv"), Path("/var/lib/private/twistedkv")
    if not public.is_symlink():
        private.parent.mkdir(0o711, exist_ok=True)
        private.parent.chmod(0o711)
        if public.exists():
            shutil.move(public, private)
        public.symlink_to("private/twistedkv")
    private.mkdir(0o700, exist_ok=True)
    subprocess.run(["chown", "-R", f"{user.pw_name}:", private], check=True)


def start():
    if running() is not None:
        return 0
    user, (command,) = pwd.getpwnam(settings("User")[-1]), settings("ExecStart")
    prepare_state(user)
    variables = {"NOTIFY_SOCKET": "@notify", "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"}
    for file in (Path(name.removeprefix("-")) for name in settings("EnvironmentFile")):
        if file.exists():
            text = file.read_text().replace("\nexport ", "\n# ")  # systemd ignores such a line.
            variables |= dict(word.split("=", 1) for word in shlex.split(text, comments=True))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as messages, JOURNAL.open("ab") as journal:
        messages.bind("\0notify")
        variables["JOURNAL_STREAM"] = f"{JOURNAL.stat().st_dev}:{JOURNAL.stat().st_ino}"
        service = subprocess.Popen(
            shlex.split(command.replace("%%", "%")),
            stdin=subprocess.DEVNULL,
            stdout=journal,
            stderr=journal,
            cwd="/",
            env=variables,
            user=user.pw_uid,
            group=user.pw_gid,
            extra_groups=[],
            start_new_session=True,
        )
        PID.write_text(str(service.pid))
        ready, _, _ = select.select([messages, open_process(service.pid)], [], [])
        return 0 if messages in ready and messages.recv(100).startswith(b"READY=1") else 1


def stop():
    if (process := running()) is not None:
        os.kill(int(PID.read_text()), signal.SIGTERM)
        select.select([process], [], [])


match [word for word in sys.argv[1:] if word != "--quiet"]:
    case ["daemon-reload"]:
        pass
    case ["start", "twistedkv"]:
        sys.exit(start())
    case ["restart", "twistedkv"]:
        stop()
        sys.exit(start())
    case ["stop", "twistedkv"]:
        stop()
    case ["enable", "twistedkv"]:
        ENABLED.touch()
    case ["disable", "--now", "twistedkv"]:
        stop()
        ENABLED.unlink()
    case ["is-active", "twistedkv"]:
        sys.exit(running() is None)
    case ["is-enabled", "twistedkv"]:
        sys.exit(not ENABLED.exists())
    case unknown:
        sys.exit(f"unknown command {unknown}")
