"""The systemd unit in contrib starts a working member."""

import re
import shlex
import socket
import subprocess
from configparser import ConfigParser
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tests.support.programs import require
from tests.support.servers.launchers.command import CommandProcess
from tests.support.servers.launchers.processes import HANG_S
from twistedkv.app.pki.files.options import tls_for_clients
from twistedkv.config.load import load_config

_CONTRIB = ROOT / "contrib"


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

    def test_specifiers(self) -> None:
        """The units and the recipes in their comments use only the specifiers in systemd.unit(5) of version 247."""
        for unit in (_CONTRIB / "twistedkv.service", *(ROOT / "examples").rglob("*.service")):
            self.assertLessEqual(set(re.findall("%(.)", unit.read_text())), set("abBCEfgGhHiIjJlLmnNopPsStTuUvVwW%"))

    def test_restarts(self) -> None:
        """systemd never gives up."""
        self.assertIn("StartLimitIntervalSec=0", (_CONTRIB / "twistedkv.service").read_text().splitlines())

    def test_restart_after_sighup(self) -> None:
        """systemd counts death by SIGHUP as a clean exit, after which ``Restart=on-failure`` does not restart."""
        for unit in (_CONTRIB / "twistedkv.service", *(ROOT / "examples").rglob("*.service")):
            self.assertIn("RestartForceExitStatus=SIGHUP", unit.read_text().splitlines())

    def test_what_the_member_reads(self) -> None:
        """The service may list network addresses for its certificate, and read /proc/stat for its metrics."""
        service = (_CONTRIB / "twistedkv.service").read_text().partition("[Service]")[2]
        self.assertRegex(service, r"(?m)^RestrictAddressFamilies=.*\bAF_NETLINK\b")
        self.assertNotRegex(service, r"(?m)^ProcSubset=pid")

    def test_own_certificates(self) -> None:
        """With the unit's recipe, clients need a certificate, and each file that it names is passed to the service."""
        text = (_CONTRIB / "twistedkv.service").read_text()
        variables = dict(re.findall(r"(\w+_FILE)=(\S+)", text))
        self.assertIn("WorkingDirectory=/run/credentials/%n\n", text)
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
