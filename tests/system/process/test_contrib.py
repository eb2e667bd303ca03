"""The files in contrib start working members."""

from __future__ import annotations

import os
import re
import shlex
import signal
import socket
import subprocess
import tomllib
from configparser import ConfigParser
from pathlib import Path

import yaml
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests import ROOT
from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.support.programs import require
from tests.support.servers.cluster import start_together, until
from tests.support.servers.command import CommandProcess
from tests.support.servers.processes import HANG_S
from twistedkv.app.pki.files.options import tls_for_clients
from twistedkv.config.load import load_config
from twistedkv.config.sources import ConfigError

_CONTRIB = ROOT / "contrib"
_DATA = "/var/lib/twistedkv"
_PORTS = {2379: "@C", 2380: "@P", 2381: "@M"}


def filled(argument: str) -> str:
    """Replace the addresses and directories in an argument of a container by those of this machine."""
    return re.sub(
        r"(?:0\.0\.0\.0|localhost):(\d+)",
        lambda place: f"127.0.0.1:{_PORTS[int(place[1])]}",
        argument.replace(_DATA, "@D"),
    )


def image_variables(volume: str) -> dict[str, str]:
    """The variables that the Dockerfile sets, with another directory for the volume."""
    (line,) = re.findall(r"(?m)^ENV (.*)", (_CONTRIB / "Dockerfile").read_text())
    return dict(each.replace(_DATA, volume).split("=") for each in line.split())


class ImageDefaultsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.volume = Path(self.mktemp()).absolute()
        self.volume.mkdir()
        self.addCleanup(os.chdir, Path.cwd())
        os.chdir(self.volume)

    def data_dir(self, flags: dict[str, str], **variables: str) -> Path:
        return load_config(flags, image_variables(str(self.volume)) | variables).data_dir.absolute()

    def test_options(self) -> None:
        """An option does not change the data directory, unless it names another one."""
        Path("etcd.yml").write_text("data-dir: /c")
        self.assertEqual(self.data_dir({"enable-ui": "true"}), self.volume)
        self.assertEqual(self.data_dir({"data-dir": "/a"}), Path("/a"))
        self.assertEqual(self.data_dir({}, ETCD_DATA_DIR="/b"), Path("/b"))
        self.assertEqual(self.data_dir({"config-file": "etcd.yml"}), Path("/c"))

    def test_earlier_image(self) -> None:
        """The directory that an earlier image has used is found. If there are two, the user has to choose."""
        Path("a.twistedkv").mkdir()
        self.assertEqual(self.data_dir({"name": "a"}), self.volume / "a.twistedkv")
        Path("lock").touch()
        self.assertRaises(ConfigError, self.data_dir, {"name": "a"})

    def test_variable_that_was_overridden(self) -> None:
        """An earlier image without arguments ignored ETCD_DATA_DIR, so the data is in the volume."""
        Path("lock").touch()
        self.assertEqual(self.data_dir({}), self.volume)
        self.assertRaises(ConfigError, self.data_dir, {}, ETCD_DATA_DIR="other")
        self.assertEqual(self.data_dir({"data-dir": "other"}), self.volume / "other")


class LastingTests(SynchronousTestCase):
    """Settings whose effect needs a reboot or a Docker engine."""

    def test_restarts(self) -> None:
        """The container comes back after a reboot, and systemd never gives up."""
        (service,) = yaml.safe_load((_CONTRIB / "compose.yaml").read_text())["services"].values()
        self.assertIn(service["restart"], ("always", "unless-stopped"))
        self.assertIn("StartLimitIntervalSec=0", (_CONTRIB / "twistedkv.service").read_text().splitlines())

    def test_build_context(self) -> None:
        """Only listed files go into the build: those of the package and its build hook, but no data directory."""
        first, *rules = (line for line in (ROOT / ".dockerignore").read_text().splitlines() if line[:1] != "#")
        allowed = {rule[1:] for rule in rules if rule.startswith("!")}
        self.assertEqual(first, "*")
        self.assertLessEqual({"LICENSE", "README.md", "docs", "man", "pyproject.toml", "tap", "twistedkv"}, allowed)
        self.assertEqual(allowed & {"certs", "data", "data-cluster"}, set())
        wheel = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]["targets"]["wheel"]
        self.assertIn(wheel["hooks"]["custom"]["path"], allowed)

    def test_stages(self) -> None:
        """The modules are compiled for the Python and the libc that run them, so both tags name the same releases."""
        build, final = re.findall(r"(?m)^FROM (\S+)", (_CONTRIB / "Dockerfile").read_text())
        self.assertRegex(final, r"^python:3\.\d+-slim-[a-z]+$")
        self.assertEqual(build, final.replace("-slim", ""))


class SystemdTests(SynchronousTestCase):
    """The systemd unit, as far as it can be tested without systemd as process 1."""

    def test_analysis(self) -> None:
        """systemd-analyze accepts the unit and its security settings."""
        analyze = require("systemd-analyze", package="systemd")
        unit = Path(self.mktemp()).absolute() / "twistedkv.service"
        unit.parent.mkdir()
        text = (_CONTRIB / "twistedkv.service").read_text()
        unit.write_text(text.replace("/opt/twistedkv/bin/twistedkv", "/bin/true"))
        for check in (["verify"], ["security", "--offline=true", "--threshold=20"]):  # of 100
            done = subprocess.run([analyze, *check, str(unit)], capture_output=True, text=True, check=False)
            self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_what_the_member_reads(self) -> None:
        """The service may list network addresses for its certificate, and read /proc/stat for its metrics."""
        service = (_CONTRIB / "twistedkv.service").read_text().partition("[Service]")[2]
        self.assertRegex(service, r"(?m)^RestrictAddressFamilies=.*\bAF_NETLINK\b")
        self.assertNotRegex(service, r"(?m)^ProcSubset=pid")

    def test_own_certificates(self) -> None:
        """With the unit's recipe, clients need a certificate, and each file that it names is passed to the service."""
        text = (_CONTRIB / "twistedkv.service").read_text()
        variables = dict(re.findall(r"(\w+)=%d/(\S+)", text))
        self.assertEqual(set(variables.values()), set(re.findall(r"LoadCredential=([^:]+):", text)))
        self.assertTrue(tls_for_clients(load_config({}, variables)).requires_client_certificate)

    def test_start_and_stop(self) -> None:
        """The command in the unit notifies systemd when it is ready and when it stops."""
        unit = ConfigParser(strict=False, interpolation=None)
        unit.optionxform = str  # type: ignore[assignment]
        unit.read(_CONTRIB / "twistedkv.service")
        service = unit["Service"]
        program, *arguments = shlex.split(service["ExecStart"].replace("%S/twistedkv", "@D"))
        self.assertEqual((Path(program).name, service["Type"]), ("twistedkv", "notify"))
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.settimeout(HANG_S)
            manager.bind("\0")  # the kernel chooses an abstract address
            address = manager.getsockname().decode()
            urls = {"ETCD_LISTEN_CLIENT_URLS": "https://127.0.0.1:@C", "ETCD_LISTEN_PEER_URLS": "https://127.0.0.1:@P"}
            variables = {"NOTIFY_SOCKET": address.replace("\0", "@"), "WATCHDOG_USEC": "200000", **urls}
            server = CommandProcess(Path(self.mktemp()), arguments, variables)
            self.addCleanup(server.kill9)
            server.start()
            self.assertEqual(
                [manager.recv(100) for _ in range(3)],
                [b"READY=1\nSTATUS=serving clients", b"WATCHDOG=1", b"WATCHDOG=1"],
            )
            server.stop()
            manager.settimeout(0)
            heard = []
            while not heard or heard[-1] != b"STOPPING=1":
                heard.append(manager.recv(100))


class ContainerTests(SynchronousTestCase):
    def start(self, *servers: CommandProcess) -> None:
        for server in servers:
            self.addCleanup(server.kill9)
        start_together(servers)

    def ctl(self, server: CommandProcess, *arguments: str) -> str:
        """Run twistedkvctl with this member's certificates."""
        pki = server.directory / "data" / "pki"
        files = (f"--cacert={pki / 'ca.crt'}", f"--cert={pki / 'client.crt'}", f"--key={pki / 'client.key'}")
        done = run(
            TWISTEDKVCTL,
            (f"--endpoints=https://127.0.0.1:{server.port}", *files, *arguments),
            {"PYTHONPATH": str(ROOT)},
            server.directory,
            b"",
        )
        self.assertEqual(done.status, 0, done.stderr)
        return done.stdout.decode()

    def test_compose(self) -> None:
        """The compose file starts one member. Only the ports are changed."""
        service = yaml.safe_load((_CONTRIB / "compose.yaml").read_text())["services"]["twistedkv"]
        variables = {"TWISTEDKV_LISTEN_PEER_URLS": "https://127.0.0.1:@P"}
        server = CommandProcess(Path(self.mktemp()), [filled(each) for each in service["command"]], variables)
        self.start(server)
        self.assertEqual(self.ctl(server, "put", "greeting", "hello"), "OK\n")

    def test_first_process(self) -> None:
        """As process 1 of a container, which only gets signals that it handles, a member stops on SIGTERM."""
        if subprocess.run(["unshare", "--pid", "--fork", "true"], capture_output=True, check=False).returncode:
            raise SkipTest("this user may not create a process namespace")
        variables = {name: filled(text) for name, text in image_variables(_DATA).items()}
        server = FirstProcess(Path(self.mktemp()), ["--listen-peer-urls=https://127.0.0.1:@P"], variables)
        self.start(server)
        (member,) = server.children()
        os.kill(member, signal.SIGTERM)
        until("the member has ended", lambda: not server.running)


class FirstProcess(CommandProcess):
    """A member in a separate process namespace."""

    is_warm = False

    def _command(self) -> list[str]:
        return ["unshare", "--pid", "--fork", "--kill-child", *super()._command()]

    def children(self) -> list[int]:
        """The child processes of the started one."""
        return [int(each) for each in Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text().split()]
