"""Clusters that manage their certificates, and their clients. All processes of a test can share a false clock."""

import json
import re
import subprocess
import sys
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509

from tests.support.clients.twistedkvctl import CommandCase, environment_at
from tests.support.servers.cases.owncertificates import OwnCertificatesProcess
from tests.support.servers.faults.faketime import clock_variables
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S

# Prints a line for each write: on a lasting connection, and on a new one. It looks at its files more often than usual.
_WRITER = """
import asyncio, sys
from twistedkv.client import Client
from twistedkv.client.transport import renewal

renewal.LOOK_S, renewal.ASK_S = 0.3, 0.3
home, *urls = sys.argv[1:]
files = {"ca_file": home + "/ca.crt", "cert_file": home + "/client.crt", "key_file": home + "/client.key"}

async def put(client):
    try:
        print("written", await client.put("key", "value"), flush=True)
    except Exception as error:
        print("failed", repr(error), flush=True)

async def main():
    async with Client(*urls, **files, timeout_s=30) as lasting:
        while True:
            await put(lasting)
            async with Client(*urls, **files, timeout_s=30) as new:
                await put(new)
            await asyncio.sleep(0.1)

asyncio.run(main())
"""


def certificates_in(file: Path) -> list[x509.Certificate]:
    """The certificates in a PEM file."""
    return x509.load_pem_x509_certificates(file.read_bytes())


def files_in(directory: Path) -> list[str]:
    """The options of a client for the files in a directory."""
    return [f"--cacert={directory}/ca.crt", f"--cert={directory}/client.crt", f"--key={directory}/client.key"]


class Member(OwnCertificatesProcess):
    """A member with only its URLs and options. The log tells when it is ready, because its clock may not be ours."""

    variables: Mapping[str, str] = {}

    def spawn(self) -> None:
        self._earlier_log_bytes = self.log_bytes if self.log_path.exists() else 0
        self.is_warm = not self.variables  # a library is loaded by a new program only
        super().spawn()

    def _healthy(self) -> bool:
        return "ready to serve client requests" in self.log_since(self._earlier_log_bytes)

    def _environment(self) -> dict[str, str]:
        return {**super()._environment(), **self.variables}

    def _shared_options(self) -> list[str]:
        return [
            *("--name", self.name, "--data-dir", str(self.data), *self.options),
            "--election-timeout=5000",  # or a busy machine has an election, which fails writes
            *("--listen-client-urls", self.endpoint, "--advertise-client-urls", self.endpoint),
            *("--listen-peer-urls", self.peer_url, "--initial-advertise-peer-urls", self.peer_url),
        ]


class ManagedCase(CommandCase):
    """Commands go to the members that run."""

    def setUp(self) -> None:
        super().setUp()
        self.members: list[Member] = []
        self.variables: dict[str, str] = {}
        self.now = datetime.now(UTC)
        self._writes = self.directory / "writes"

    def environment(self) -> dict[str, str]:
        return environment_at(self.home, None) | self.variables

    def run_command(
        self, *arguments: str, stdin: str = "", status: int = 0, **environment: str
    ) -> subprocess.CompletedProcess[str]:
        """With a false clock, the command needs a new program, which loads the library."""
        if not self.variables:
            return super().run_command(*arguments, stdin=stdin, status=status, **environment)
        command, variables = [Path(sys.executable).with_name("tkv"), *arguments], self.environment() | environment
        done = subprocess.run(
            command,
            env=variables,
            cwd=self.home,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=HANG_S,
            check=False,
        )
        self.assertEqual(done.returncode, status, f"{arguments} on {self.now:%F}: {done.stdout}{done.stderr}")
        return done

    def fake_the_clock(self) -> None:
        """Let the processes that start from now on follow :meth:`set_day`, all at the same instant."""
        self.set_day(0)
        self.variables |= clock_variables(
            FAKETIME_TIMESTAMP_FILE=str(self.directory / "clock"),
            FAKETIME_NO_CACHE="1",
            NO_FAKE_STAT="1",  # Otherwise files would never get older.
        )

    def set_day(self, day: int) -> None:
        """Set the clock this many days ahead."""
        self.now = datetime.now(UTC) + timedelta(days=day)
        (self.directory / "clock.new").write_text(f"+{day}d\n")
        (self.directory / "clock.new").rename(self.directory / "clock")

    def make(self, name: str, *options: str, kind: type[Member] = Member) -> Member:
        """Create a member without starting it."""
        member = kind(self.directory / name, None, options, name=name)
        member.variables = self.variables
        self.addCleanup(member.kill9)
        self.members.append(member)
        return member

    def found(self, names: str = "abc") -> list[Member]:
        """Start a member, and let the others join by invitation."""
        self.make(names[0]).start()
        for name in names[1:]:
            self.make(name, "--join", self.admin("member", "invite", name, "--local").split()[-1]).start()
        return self.members

    def ask(self, files: Path, *arguments: str, status: int = 0) -> str:
        """Run a command with the certificates in a directory, and return all its output."""
        endpoints = ",".join(each.endpoint for each in self.members if each.running)
        done = self.run_command(f"--endpoints={endpoints}", *files_in(files), *arguments, status=status)
        return done.stderr + done.stdout

    def admin(self, *arguments: str, status: int = 0) -> str:
        """Run a command on the first member's machine."""
        return self.ask(self.members[0].pki, *arguments, status=status)

    def check_refused(self, files: Path, reason: str) -> None:
        """Check that a client cannot connect, for this reason."""
        self.assertIn(reason, self.ask(files, "--dial-timeout=2s", "get", "key", status=1))

    def login(self, user: str) -> Path:
        """Invite a user, and return the directory of its files."""
        token = self.admin("user", "invite", user).split()[-1]
        self.tkv("login", token, f"--directory={self.path(user)}", f"--profile={user}")
        return self.path(user)

    def states(self, name: str) -> list[str]:
        """The states of the certificates with this name."""
        listed = self.admin("certs", "list", "-w", "json")
        return [each["state"] for each in json.loads(listed[listed.index("[") :]) if each["name"] == name]

    def start_writer(self) -> Path:
        """Start a Python client that writes until the test ends, and return the directory of its files."""
        files = self.login("writer")
        command = [sys.executable, "-c", _WRITER, str(files), *(each.endpoint for each in self.members)]
        with self._writes.open("wb") as output:
            writer = subprocess.Popen(command, env=self.environment(), stdout=output, stderr=output)
        self.addCleanup(writer.wait, HANG_S)
        self.addCleanup(writer.kill)
        self.check_writes()
        return files

    def check_writes(self) -> None:
        """Wait for new writes on both kinds of connection, and check that none has ever failed."""
        before = self._writes.read_text().count("written")

        def has_news() -> bool:
            text = self._writes.read_text()
            return text.count("written") > before + 2 or "failed" in text or "Traceback" in text

        until("the client writes", has_news)
        failures = re.findall("(?m)^(?:failed|Traceback).*", self._writes.read_text())
        if failures:
            self.fail("\n".join([f"{failures} on {self.now:%F}", *(each.log_tail() for each in self.members)]))

    def wait_until_valid(self, days: int, clients: Sequence[Path] = ()) -> None:
        """Wait until the certificates of these clients and of the members that run last for this many more days."""
        files = [each.pki / name for each in self.members if each.running for name in ("server", "peer", "client")]
        for file in (*files, *(each / "client" for each in clients)):
            until(
                f"{file} is renewed on {self.now:%F}",
                lambda file=file: (
                    certificates_in(file.with_suffix(".crt"))[0].not_valid_after_utc > self.now + timedelta(days + 1)
                ),
            )

    def wait_until_dropped(self, authority: x509.Certificate, clients: Sequence[Path] = ()) -> None:
        """Wait until these clients and the members that run trust one CA, which is not this one."""
        for directory in (*(each.pki for each in self.members if each.running), *clients):
            file = directory / "ca.crt"
            until(f"{file} lacks the old CA", lambda file=file: authority not in certificates_in(file))
            self.assertEqual(len(certificates_in(file)), 1)
