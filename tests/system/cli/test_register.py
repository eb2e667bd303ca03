"""``service register`` with a file and with the flags of one instance, as a real process."""

import json
import os
import signal
from pathlib import Path
from typing import Any

from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.support.servers.launchers.cluster import until
from tests.system.client.programs import ProgramCase
from twistedkv.client import Instance
from twistedkv.client.discovery.statuses import parse_entry, report_key

WEB, DB = Instance("web", "a:1"), Instance("db", "a:2")
FILE = "services:\n- {name: web, address: 'a:1'}\n"


def replace(path: Path, text: str) -> None:
    new = path.with_name("new")
    new.write_text(text)
    new.replace(path)


class RegisterTests(ProgramCase):
    longest_s = 120.0

    def register(self, *arguments: str) -> Any:
        return self.python(
            "-m", "twistedkv.cli", f"--endpoints={self.server.endpoint}", "service", "register", *arguments
        )

    def service(self, *arguments: str) -> str:
        """The output of another ``service`` command."""
        words = [f"--endpoints={self.server.endpoint}", "service", *arguments]
        ended = run(TWISTEDKVCTL, words, os.environ, self.directory)
        self.assertEqual(ended.status, 0, ended.stderr)
        return ended.stdout.decode()

    def report(self, instance: Instance) -> Any:
        found = self.kv.get(report_key(instance))
        return found and parse_entry(found.key, found.value)

    def test_file(self) -> None:
        """The instances follow the file. After SIGTERM their reports say so, until the program has ended."""
        path = self.directory / "services.yaml"
        path.write_text(FILE)
        command = self.register(f"--file={path}", "--drain=1h", "--", "sh", "-c", "read status; exit $status")
        until("web is registered", lambda: self.kv.services() == [WEB])
        replace(path, FILE + "- {name: db, adress: 'a:2'}\n")
        next(line for line in command.stderr if f"{path}:3" in line)
        replace(path, FILE + "- {name: db, address: 'a:2'}\n")
        until("db is registered", lambda: self.kv.services() == [DB, WEB])
        command.terminate()
        until("both have left", lambda: not self.kv.services())
        self.assertTrue(self.report(WEB).is_leaving and self.report(DB).is_leaving)
        print(3, file=command.stdin, flush=True)
        self.assertEqual((command.wait(), self.report(WEB)), (3, None))

    def test_hangup(self) -> None:
        """SIGHUP makes it read the file again, and ends nothing."""
        path = self.directory / "services.yaml"
        path.write_text(FILE)
        self.addCleanup(signal.signal, signal.SIGHUP, signal.signal(signal.SIGHUP, signal.SIG_DFL))  # as without nohup
        command = self.register(f"--file={path}")
        until("web is registered", lambda: self.kv.services() == [WEB])
        command.send_signal(signal.SIGHUP)
        next(line for line in command.stderr if str(path) in line)
        self.assertEqual(self.kv.services(), [WEB])
        command.terminate()
        self.assertEqual((command.wait(), self.kv.services(), self.report(WEB)), (0, [], None))

    def test_maintenance(self) -> None:
        """A disabled instance loses its key and stays out after a restart, until it is enabled."""
        command = self.register("web", "a:1")
        until("web is registered", lambda: self.kv.services() == [WEB])
        self.service("disable", "web", "a:1", "--reason=new disk")
        until("its key is gone", lambda: self.kv.get(WEB.key) is None)
        command.terminate()
        command.wait()
        self.register("web", "a:1", "--tag=again")
        until("it is back", lambda: self.report(WEB) and self.report(WEB).instance.tags)
        self.assertIsNone(self.kv.get(WEB.key))
        self.assertRegex(self.service("list"), "web +a:1 .* maintenance .* new disk")
        self.service("enable", "web", "a:1")
        until("it has its key", lambda: self.kv.get(WEB.key) is not None)

    def test_sick_instance(self) -> None:
        """``service list`` shows an instance that has fallen sick with its check's output, until it recovers."""
        fault = self.directory / "fault"
        self.register("web", "a:1", f"--check=! cat {fault}", "--check-interval=100ms", "--check-timeout=1m")
        until("web is registered", lambda: self.kv.services() == [WEB])
        replace(fault, "the disk is full")
        until("web has left", lambda: not self.kv.services())
        self.assertRegex(self.service("list"), "web +a:1 .* failing .*the disk is full")
        self.assertEqual(json.loads(self.service("list", "--write-out=json")), [])
        fault.unlink()
        until("web is back", lambda: self.kv.services() == [WEB])

    def test_flags(self) -> None:
        """The report has the metadata, the weight, and each check."""
        self.register("web", "a:1", "--meta=query=a=b", "--weight=7", "--check=true", "--check=false")
        until("a check passes", lambda: any(each.is_passing for each in getattr(self.report(WEB), "checks", ())))
        report = self.report(WEB)
        self.assertEqual(report.instance, Instance("web", "a:1", meta={"query": "a=b"}, weight=7))
        self.assertEqual(([each.is_passing for each in report.checks], self.kv.services()), ([True, False], []))

    def test_bad_input(self) -> None:
        """Bad input is an error at the start, which starts no program."""
        (self.directory / "good").write_text(FILE)
        for line in (
            "--file=missing",
            "--file=good --check-interval=5s",
            "--file=good web a:1",
            "web",
            "web a:1 --meta=zone",
            "web a:1 --check=true --check-header=A:b",
        ):
            words = f"--endpoints={self.server.endpoint} service register {line} -- echo started".split()
            ended = run(TWISTEDKVCTL, words, os.environ, self.directory)
            self.assertEqual((ended.status > 0, ended.stdout), (True, b""), line)
            self.assertRegex(ended.stderr, rb"\AError: .*\n(Hint: .*\n)?\Z", line)
