"""A cluster that is destroyed, and comes back by the commands of "Disaster recovery" in docs/backup.md.

The commands have no options for ports. So each machine is a directory and a loopback address of its own, at which the
usual ports are free.
"""

import os
import random
import re
import shlex
import shutil
import socket
import ssl
import subprocess
import sys
from contextlib import closing, suppress
from dataclasses import dataclass
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

from tests.support.clients.twistedkvctl import environment_at
from tests.support.manual.documentation import blocks, section
from tests.support.security.encryption import OLD, write_keys
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S

READY = "ready to serve client requests"
DOCUMENTED_LOCATION = "s3://backups/kv"

_PORTS = (2379, 2380)
_FILES = {"cacert": "ca.crt", "cert": "client.crt", "key": "client.key"}


def documented(heading: str, page: str = "backup.md") -> list[str]:
    """The blocks of shell commands in a section of the manual."""
    return [block.script for block in blocks(section(page, heading)) if block.is_commands]


def _free_network() -> str:
    """The first three bytes of loopback addresses that nobody uses."""
    network = f"127.{random.randrange(1, 255)}.{random.randrange(1, 255)}"
    for number in (1, 2, 3):
        for port in _PORTS:
            socket.create_server((f"{network}.{number}", port)).close()
    return network


@dataclass
class Machine:
    """The working directory of a member, with the file ``keys``."""

    name: str
    address: str
    directory: Path
    process: subprocess.Popen[bytes] | None = None

    @property
    def pki(self) -> Path:
        return self.directory / f"{self.name}.twistedkv" / "pki"

    @property
    def log(self) -> str:
        return (self.directory / "log").read_text()

    def wait_for(self, text: str) -> None:
        """Wait until the member has logged this."""

        def has_logged() -> bool:
            if self.process is None or self.process.poll() is not None:
                raise AssertionError(f"{self.name} has ended: {self.log}")
            return text in self.log

        until(f"{self.name} logs {text!r}", has_logged, HANG_S)

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait(HANG_S)


class DrillCase(ServerCase):
    """Has the machines a, b and c. The clients are profiles on a fourth one, which survives."""

    def setUp(self) -> None:
        super().setUp()
        self.network = _free_network()
        self.location = str(self.directory / "backups")
        self.member_variables: dict[str, str] = {}
        self.command_variables: dict[str, str] = {}
        self.home = self.directory / "home"
        self.home.mkdir()
        os.mkdir(self.location)
        self.machines = [
            Machine(name, f"{self.network}.{number}", self.directory / name) for number, name in enumerate("abc", 1)
        ]
        for machine in self.machines:
            machine.directory.mkdir()
            write_keys(machine.directory / "keys", OLD)
            self.addCleanup(machine.kill)

    # --- commands ------------------------------------------------------------------------------------

    def localized(self, command: str) -> str:
        """A documented command with the addresses and the location of this test."""
        command = command.replace("10.0.0.", f"{self.network}.").replace(DOCUMENTED_LOCATION, self.location)
        return re.sub(r"member invite \w+", r"\g<0> --local", command)

    def attempt(self, command: str, machine: Machine | None = None) -> subprocess.CompletedProcess[str]:
        """Run a command on a machine, or else on that of the clients."""
        return subprocess.run(
            self._words(command),
            cwd=machine.directory if machine else self.home,
            env=self._environment(machine) | self.command_variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=HANG_S,
            check=False,
        )

    def shell(self, command: str, machine: Machine | None = None) -> str:
        """Run a command that has to succeed. Returns its standard error, and then its standard output."""
        done = self.attempt(command, machine)
        self.assertEqual(done.returncode, 0, f"{command}\n{done.stderr}{done.stdout}")
        return done.stderr + done.stdout

    def spawn(self, command: str, machine: Machine, log: str = "log") -> subprocess.Popen[bytes]:
        """Start a command that goes on."""
        variables = self.member_variables if command.startswith("twistedkv") else self.command_variables
        with (machine.directory / log).open("wb") as output:
            process = subprocess.Popen(
                self._words(command),
                cwd=machine.directory,
                env=self._environment(machine) | variables,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        self.addCleanup(process.wait, HANG_S)
        self.addCleanup(process.kill)
        return process

    def serve(self, command: str, machine: Machine, ready: str = READY) -> None:
        """Start a member, and wait for it."""
        machine.process = self.spawn(command, machine)
        machine.wait_for(ready)

    def _words(self, command: str) -> list[str]:
        program, *arguments = shlex.split(self.localized(command).replace("\\\n", " "))
        return [str(Path(sys.executable).with_name(program)), *arguments]

    def _environment(self, machine: Machine | None) -> dict[str, str]:
        patience = {
            "TWISTEDKVCTL_DIAL_TIMEOUT": f"{HANG_S / 2}s",
            "TWISTEDKVCTL_COMMAND_TIMEOUT": f"{HANG_S / 2}s",
            "TWISTEDKV_ELECTION_TIMEOUT": "3000",  # or a busy machine has an election, which fails writes
        }
        of_bucket = {name: text for name, text in os.environ.items() if name.startswith("AWS_")}
        return environment_at(machine.directory if machine else self.home, None) | patience | of_bucket

    # --- before the worst day ------------------------------------------------------------------------

    def as_member(self, arguments: str) -> str:
        """Run tkv with the certificate of the first member."""
        first = self.machines[0]
        files = f"--cacert={first.pki}/ca.crt --cert={first.pki}/client.crt --key={first.pki}/client.key"
        return self.shell(f"tkv --endpoints=https://{first.address}:2379 {files} {arguments}", first)

    def login(self, invitation: str, name: str) -> None:
        """Redeem the invitation that a command has printed."""
        self.shell(f"tkv login {invitation.split()[-1]} --profile={name} --directory={self.home / name}")

    def add_users(self) -> None:
        """Give root, shop and thief a profile each, and enable authentication. Nobody has a password."""
        self.as_member("user add root --no-password")
        self.as_member("role add app")
        self.as_member("role grant-permission app readwrite app/ --prefix")
        for name in ("root", "shop", "thief"):
            self.login(self.as_member(f"user invite {name}"), name)
        for name in ("shop", "thief"):
            self.as_member(f"user grant-role {name} app")
        self.as_member("auth enable")

    def replace_authority(self, *clients: str) -> None:
        """Replace the CA, while these clients renew their certificates."""
        first = self.machines[0]
        files = " ".join(f"--{flag}={self.home}/root/{name}" for flag, name in _FILES.items())
        command = f"tkv certs rotate-ca --timeout={HANG_S}s --endpoints=https://{first.address}:2379 {files}"
        rotation = self.spawn(command, first, log="rotation")

        def has_ended() -> bool:
            for name in clients:
                self.shell(f"tkv --profile={name} certs renew")
            return rotation.poll() is not None

        until("the CA is replaced", has_ended, 2 * HANG_S)
        self.assertEqual(rotation.returncode, 0, (first.directory / "rotation").read_text())

    def destroy(self) -> None:
        """Kill all members, and leave only the file ``keys`` on their machines."""
        for machine in self.machines:
            if machine.process is not None:
                machine.process.kill()
        for machine in self.machines:
            machine.kill()
            for directory in machine.directory.glob("*.twistedkv"):
                shutil.rmtree(directory)

    # --- after it ------------------------------------------------------------------------------------

    def printed(self, output: str, program: str) -> str:
        """The command that a restore has printed for this program."""
        (line,) = re.findall(rf"(?m)^  ({program} .*)$", output)
        return line

    def check_shut_out(self, name: str) -> None:
        """Check that a client is refused because of its certificate."""
        done = self.attempt(f"tkv --profile={name} --dial-timeout=5s --command-timeout=10s get app/key")
        self.assertNotEqual(done.returncode, 0, done.stdout)
        self.assertRegex(done.stderr, "revoked|certificate")

    def is_peer(self, pki: Path) -> bool:
        """Whether the first member accepts the peer certificate in a directory."""
        first = self.machines[0]
        context = ssl.create_default_context(cafile=first.pki / "ca.crt")
        context.load_cert_chain(pki / "peer.crt", pki / "peer.key")
        connection = HTTPSConnection(first.address, 2380, timeout=HANG_S, context=context)
        with closing(connection), suppress(ssl.SSLError, ConnectionError, HTTPException):
            connection.request("GET", "/version")
            return connection.getresponse().status == 200
        return False
