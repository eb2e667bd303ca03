"""Empty machines with twistedkv in /opt/twistedkv, on which a test can act as root.

Each has its own network, processes, host name, /etc, /opt and /var/lib. They are connected only to each other, and
share /mnt/backups. The kernel removes a machine with its first process, which ends when the test's process does.
"""

import shlex
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Final

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests import ROOT
from tests.support.programs import require

TKV: Final = "/opt/twistedkv/bin/tkv"
# The machines have this process's Python here, because its own path may be in /opt or in a home directory.
PYTHON: Final = f"/run/python/bin/python{sysconfig.get_python_version()}"
TIMEOUT_S: Final = 180

_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_ENTRY_POINTS: Final = {"tkv": "twistedkv.cli.main", "twistedkv": "twistedkv.app.main"}
_STAND_INS: Final = {
    "sudo": f'#!/bin/sh\nexec env -i PATH={_PATH} HOME=/root SUDO_COMMAND="$*" "$@"\n',
    "journalctl": '#!/bin/sh\n[ "$1" = --sync ] || cat /run/journal\n',
    "systemctl": f"#!{PYTHON} -I\n{Path(__file__).with_name('systemctl.py').read_text()}",
}
# Runs in the machine's directory. The home directory is hidden last, because it may contain the checkout.
_BOOT: Final = """
mkdir -p disk/etc disk/lib disk/bin disk/root work
chmod 755 disk/*
cp -a ../opt opt
mount -t overlay overlay -o lowerdir=/etc,upperdir=disk/etc,workdir=work /etc
mount -t tmpfs -o mode=755 run /run
mkdir -p /run/systemd/system /run/python /run/source /run/packages
mount --bind {python} /run/python
mount --bind {source} /run/source
mount --bind {packages} /run/packages
mount --bind ../mnt /mnt
mount --bind ../sbin /usr/local/sbin
mount --bind disk/bin /usr/local/bin
mount --bind disk/lib /var/lib
mount --bind opt /opt
mount --bind disk/root /root
hostname {name}
ip link set lo up
echo ready
read -r end
"""


class Host:
    """One machine.

    Attributes:
        disk: everything that has been written to its /etc, /var/lib, /usr/local/bin and /root.
    """

    def __init__(self, name: str, address: str, directory: Path) -> None:
        self.name, self.address, self.disk = name, address, directory / "disk"
        directory.mkdir()
        paths = {"python": sys.base_prefix, "source": str(ROOT), "packages": sysconfig.get_path("purelib")}
        boot = _BOOT.format(name=name, **{word: shlex.quote(path) for word, path in paths.items()})
        namespaces = ("--net", "--mount", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc")
        self._holder = _hold([*namespaces, "sh", "-ec", boot], directory)
        self.pid = int(Path(f"/proc/{self._holder.pid}/task/{self._holder.pid}/children").read_text())

    def start(self, command: str) -> subprocess.Popen[str]:
        """Start a shell command as root. Its standard error is part of its output."""
        enter = ["nsenter", f"--target={self.pid}", "--net", "--mount", "--uts", "--pid"]
        return subprocess.Popen(
            [*enter, "sh", "-ec", f"cd /root; {command}"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env={"PATH": _PATH, "HOME": "/root"},
            encoding="latin-1",
        )

    def attempt(self, command: str, typed: str = "") -> tuple[int, str]:
        """Run a shell command, and return its status and output."""
        process = self.start(command)
        output, _ = process.communicate(typed, TIMEOUT_S)
        return process.returncode, output

    def run(self, command: str, typed: str = "") -> str:
        """Run a shell command that must succeed, and return its output."""
        status, output = self.attempt(command, typed)
        assert status == 0, f"{self.name}$ {command}\n{output}\n{self.attempt('tail -n 20 /run/journal')[1]}"
        return output

    def files(self) -> dict[str, tuple[int, ...]]:
        """The state of each file that is not the member's data."""
        found = [path for part in ("etc", "bin") for path in (self.disk / part).rglob("*")]
        return {str(path.relative_to(self.disk)): (path.lstat().st_ino, path.lstat().st_ctime_ns) for path in found}

    def power_off(self) -> None:
        """End all processes."""
        _release(self._holder)


class HostsCase(SynchronousTestCase):
    """Provides machines on the network 10.0.0.0/24."""

    timeout = 600

    def setUp(self) -> None:
        require("ip", package="iproute2")
        require("systemd-sysusers", package="systemd")
        if subprocess.run(["unshare", "--net", "--mount", "true"], capture_output=True, check=False).returncode:
            raise SkipTest("only root can create namespaces")
        if sysconfig.get_config_var("Py_ENABLE_SHARED") and sys.base_prefix != "/usr":
            raise SkipTest("the machines would not find this Python's shared library")
        self.directory = Path(self.mktemp()).absolute()
        self.backups = self.directory / "mnt" / "backups"
        self.backups.mkdir(parents=True)
        self._install()
        self._switch = _hold(["--net", "sh", "-ec", "echo ready; read -r end"], self.directory)
        self.addCleanup(_release, self._switch)
        self._on_switch("link add switch up type bridge")
        self.hosts: dict[str, Host] = {}

    def host(self, name: str, number: int = 0) -> Host:
        """The machine of this name, which is created at the first call. ``number`` is the end of its address."""
        if name not in self.hosts:
            address = f"10.0.0.{number or 100 + len(self.hosts)}"
            host = self.hosts[name] = Host(name, address, self.directory / name)
            self.addCleanup(host.power_off)
            self._on_switch(f"link add name to-{name} up master switch type veth peer name eth0 netns {host.pid}")
            host.run(f"ip address add {address}/24 dev eth0; ip link set eth0 up")
        return self.hosts[name]

    def copy_shared_directory(self, source: Host, target: Host) -> None:
        """Copy /etc/twistedkv.d as ``scp`` would, without its owner and with other modes."""
        archive = source.run("tar -C /etc -cf - twistedkv.d | base64")
        target.run("base64 -d | tar -C /etc --no-same-owner -xf -; chmod -R go= /etc/twistedkv.d", archive)

    def _on_switch(self, arguments: str) -> None:
        subprocess.run(["nsenter", f"--target={self._switch.pid}", "--net", "ip", *arguments.split()], check=True)

    def _install(self) -> None:
        """Create a virtual environment that uses this one's packages, and the stand-ins."""
        environment = self.directory / "opt" / "twistedkv"
        packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(environment)}))
        packages.mkdir(parents=True)
        (environment / "bin").mkdir()
        (environment / "bin" / "python").symlink_to(PYTHON)
        (environment / "pyvenv.cfg").write_text(f"home = {Path(PYTHON).parent}\ninclude-system-site-packages = false\n")
        (packages / "checkout.pth").write_text("/run/source\n/run/source/tap\n/run/packages\n")
        programs = {self.directory / "sbin" / name: text for name, text in _STAND_INS.items()}
        for name, module in _ENTRY_POINTS.items():
            programs[environment / "bin" / name] = f"#!/opt/twistedkv/bin/python\nfrom {module} import run\nrun()\n"
        for path, text in programs.items():
            path.parent.mkdir(exist_ok=True)
            path.write_text(text)
            path.chmod(0o755)


def _hold(arguments: list[str], directory: Path) -> subprocess.Popen[bytes]:
    """Start a process in new namespaces. It prints ``ready``, and ends when its standard input is closed."""
    holder = subprocess.Popen(["unshare", *arguments], cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert holder.stdout.readline() == b"ready\n"
    return holder


def _release(holder: subprocess.Popen[bytes]) -> None:
    if holder.returncode is None:
        holder.communicate(timeout=TIMEOUT_S)
